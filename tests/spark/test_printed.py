"""The output of an Arrow transform reaches the task log."""

import pyarrow as pa
import pytest
from structlog.testing import capture_logs

from ratchet.testing import Endpoint
from ratchet.transforms.lookups import provided
from ratchet.transforms.printed import MAX_CHARACTERS, Printed

from .rig import SINK, numbered, spec_of


def printing(records: pa.Table) -> dict[str, pa.Table]:
    print("größen", records["a"].to_pylist())
    return {SINK: records}


@pytest.mark.all
@pytest.mark.parametrize("private", [False, True])
def test_output_is_logged_unless_private(rig, private):
    rig.send(topic := rig.topic(), *numbered([7]))
    (work,) = rig.begin(spec := spec_of(topic, printing, private=private))
    with capture_logs() as logs:
        rig.run(spec, work)
    assert [log["event"] for log in logs if "größen" in log["event"]] == (
        [] if private else ["The transform printed:\ngrößen [7]"]
    )


def test_output_is_masked_and_bounded(capsys):
    printed, line = Printed(), "x" * (MAX_CHARACTERS - 5) + "swordfish"
    for _ in range(3):
        with (
            provided(spec_of("t", printing, lookups=["db"]), {"db": Endpoint("host", "me", "swordfish")}),
            printed.copying(),
        ):
            print(line)
    assert printed.text.lstrip("x") == "***\nx… (the rest is in Spark's log)"
    assert capsys.readouterr().out == f"{line}\n" * 3
