"""The demo knows which records have corrected results, whichever code loaded them."""

import pandas as pd
import pytest

from ratchet import Append, Json, Pipeline, Topic
from ratchet.dev.demo.correction import Correction
from ratchet.dev.stack import CHECKOUT
from ratchet.ledger.connection import Ledger
from ratchet.testing import Sandbox

WITHOUT_SPARK = """
import pyarrow as pa

def transform(rows: pa.Table) -> dict[str, pa.Table]:
    return {"delays": rows}
"""


@pytest.mark.all
def test_corrected_transactions_across_versions(postgres, tmp_path, monkeypatch):
    def version(name, source=""):
        (tmp_path / f"{name}.py").write_text(source + WITHOUT_SPARK)
        monkeypatch.syspath_prepend(tmp_path)
        sinks = [Append("delays", columns="a int")]
        return Pipeline(name="p", source=Topic("t", value=Json("a int")), transform=f"{name}:transform", sinks=sinks)

    with Sandbox(version("earlier_bug"), postgres.ledger_url) as box, Ledger(box.url) as ledger:
        for _ in range(3):
            box.commit([{"a": 1}])
        box.deploy(version("current_bug"))
        box.commit([{"a": 1}])
        box.deploy(version("correct_job", (CHECKOUT / "jobs/flights.py").read_text()))
        correction = Correction(ledger, box.spec, tmp_path)
        records = pd.DataFrame({"_partition": 0, "_offset": range(5)})
        assert not correction.corrected(records[:4]).any()
        box.replay(3)
        # `ratchet stack up` loads with the correct job.
        box.commit([{"a": 1}])
        assert correction.corrected(records).tolist() == [False, False, True, False, True]
