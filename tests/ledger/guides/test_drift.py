"""The report and the correction in the guide to schema changes."""

import pytest

from .example import blocks_of, follow, opening


@pytest.mark.all
def test_drift_is_reported_and_corrected(postgres):
    with opening("schema-changes.md", postgres.ledger_url) as box:
        (drift,), (report,) = box.drift(), blocks_of("schema-changes.md", "## Schema drift")
        messages = [*drift.describe_undeclared(), *drift.describe_vanished()]
        for shown, message in zip(report.text.splitlines(), messages, strict=True):
            assert f"SCHEMA DRIFT: {message}".startswith(shown.removesuffix("…"))
        corrected, *rest = blocks_of("schema-changes.md", "## Add a column")
        box.deploy(corrected.spec())
        box.replay(1)
        follow(box, rest)
        assert box.drift() == ()
