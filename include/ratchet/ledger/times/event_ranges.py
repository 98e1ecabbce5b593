"""The event times of each transaction's records, by column and by that column's definition.

Rows only grow, and those of earlier definitions stay. The dates that selected a transaction for a wrong fix therefore
select it again for the undo.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from sqlalchemy import ColumnElement, Connection, case, func
from sqlalchemy.dialects.postgresql import Range, insert

from ratchet.ledger.schema import event_ranges
from ratchet.ledger.times.time_range import Period
from ratchet.values.time_spans import Spans, from_micros, merged, to_micros


class Coverage(StrEnum):
    """Whether a row's times cover all records of its transaction."""

    COMPLETE = "complete"
    PARTIAL = "partial"
    """Only some records are covered, and a scan can add the rest."""
    LOST = "lost"
    """A scan found that the records are neither kept nor in Kafka, or that the format no longer decodes them."""


@dataclass(frozen=True)
class EventRange:
    txid: int
    spans: Spans
    coverage: Coverage
    revision: int | None = None
    """The load or replay that recorded the times, or None for a release or a scan."""


def widen(conn: Connection, pipeline: str, column: str, definition: str, ranges: Iterable[EventRange]) -> None:
    """Add times to the transactions' rows. A complete row stays complete."""
    c, new = event_ranges.c, insert(event_ranges)
    changes = {
        "times": c.times.op("+")(new.excluded.times),
        "coverage": case((c.coverage == Coverage.COMPLETE, c.coverage), else_=new.excluded.coverage),
        "revision": func.greatest(c.revision, new.excluded.revision),
    }
    rows = [
        {
            "pipeline": pipeline,
            "txid": each.txid,
            "time_column": column,
            "definition": definition,
            "times": [Range(from_micros(first), from_micros(last), bounds="[]") for first, last in each.spans],
            "coverage": each.coverage.value,
            "revision": each.revision,
        }
        for each in ranges
    ]
    if rows:
        conn.execute(new.on_conflict_do_update(index_elements=event_ranges.primary_key, set_=changes), rows)


def spans_of(times: Iterable[Range[datetime]]) -> Spans:
    return merged((to_micros(each.lower), to_micros(each.upper)) for each in times if each.lower and each.upper)


def overlaps_period(period: Period) -> ColumnElement[bool]:
    return event_ranges.c.times.bool_op("&&")(func.tstzrange(period.start, period.end))
