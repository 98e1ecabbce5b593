"""`ratchet skip-row` frees a pipeline whose topic refuses a row."""

from __future__ import annotations

import pytest

from ratchet.errors import DestinationRefused
from ratchet.ledger.connection import Ledger
from ratchet.operate.deletion.erase import erase
from ratchet.operate.delivery.destinations import detach
from tests.ledger.destinations.test_skip_row import refusal_of, skip_refused

from .sent import sending, spec_of


@pytest.mark.all
def test_a_row_of_two_megabytes_is_identified_and_skipped(ledger_url, kafka_properties, make_topic):
    with Ledger(ledger_url) as ledger:
        pipeline = sending(ledger, kafka_properties, spec_of(make_topic(3)))
        with pytest.raises(DestinationRefused, match="exceeds the topic's max.message.bytes"):
            pipeline.run("a", lambda p, o: {"k": "x" * (2_000_000 if (p, o) == (1, 3) else 1), "a": o})
        assert str(refusal_of(ledger).row) == "the row from t-1 offset 3 in transaction 1"
        assert pipeline.records() == []
        skip_refused(ledger, pipeline.spec)
        pipeline.run("b")
        delivered = [record.place for record in pipeline.records()]
        assert sorted([*delivered, (1, 1, 3, 0)]) == [row[:4] for row in pipeline.rows()]
        detach(ledger, pipeline.spec.name, pipeline.spec.sinks[0].destinations[0].address, "why", "me")
        copies = erase(ledger, pipeline.spec, "rows_of_line", {"a": "1"}, "why", "me").copies
        (copy,) = (each for each in copies if each.kind == "destination")
        assert copy.command is None and "retention.ms" in copy.removal
