"""The report and the correction in the drift guide."""

import pytest

from .example import blocks_of, follow, opening


@pytest.mark.slow
def test_drift_is_reported_and_corrected(postgres):
    with opening("drift.md", postgres.ledger_url) as box:
        (drift,), (report,) = box.drift(), blocks_of("drift.md", "## Read the report")
        messages = [*drift.describe_undeclared(), *drift.describe_vanished()]
        for shown, message in zip(report.text.splitlines(), messages, strict=True):
            assert f"SCHEMA DRIFT: {message}".startswith(shown.removesuffix("…"))
        corrected, *rest = blocks_of("drift.md", "## Correct the spec")
        box.deploy(corrected.spec())
        box.replay(1)
        box.replay(2)
        follow(box, rest)
        assert box.drift() == ()
