"""A mirrored table with the sightings of one of its topics.

Every row of an Upsert has the position of the event that last wrote it. The rows that a change in the source has made
wrong are those written before it, so a difference ends as soon as no such row is left.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

from sqlalchemy import ColumnElement, Connection, func, or_, select, tuple_

from ratchet.ledger.topics import of_line
from ratchet.ledger.work import counted
from ratchet.operate.mirrors.difference import DifferenceCause, SourceDifference
from ratchet.sinks.upsert import Upsert
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.source import Topic
from ratchet.values.sightings import Kind, Point, Sightings, Spans, union

SNAPSHOT = "snapshot the source table with the connector's `execute-snapshot` signal"
_COUNTED = 1000


@dataclass(frozen=True)
class Mirror:
    conn: Connection
    spec: Pipeline
    source: Topic
    sink: Upsert
    topic: str
    topic_number: int
    signs: Sightings
    is_complete: bool
    """Whether the sightings cover all events that the sink has received."""

    def sightings(self, kind: Kind) -> dict[str, Spans]:
        """Return the spans of one kind of sign, by detail."""
        return {sign.detail: spans for sign, spans in self.signs.items() if sign.kind is kind}

    @cached_property
    def events(self) -> Spans:
        """The first and the last event of each partition."""
        return union(self.signs.values())

    def rows_before(self, bounds: Mapping[int, Point], *conditions: ColumnElement[bool], others: int = 0) -> str | None:
        """Describe the number of rows written before their partition's bound, or return None if there are none.

        In the topic's other partitions, the bound is the start of transaction `others`.
        """
        partition, txid, offset = self.sink.target.c["_partition", "_txid", "_offset"]
        bounds = {**dict.fromkeys(self.events, Point(others, 0)), **bounds}
        older = [
            (partition == number) & (tuple_(txid, offset) < bound[:2])
            for number, bound in bounds.items()
            # This spares a table that has had only its first snapshot from being scanned.
            if not self.is_complete or self.events[number].first < bound
        ]
        if not self.is_complete:
            of_topic = partition.between(of_line(self.topic_number, 0), of_line(self.topic_number + 1, 0) - 1)
            older.append(of_topic & partition.not_in(list(bounds)) & (txid < others))
        if not older:
            return None
        rows = select(txid).where(or_(*older), *conditions).limit(_COUNTED + 1).subquery()
        count = self.conn.execute(select(func.count()).select_from(rows)).scalar_one()
        return f"{'more than ' * (count > _COUNTED)}{counted(min(count, _COUNTED), 'row')}" if count else None

    def rows_until(self, spans: Spans, *conditions: ColumnElement[bool], others: int = 0) -> str | None:
        """Like `rows_before`, for the rows written up to the end of the spans."""
        bounds = {partition: Point(last.txid, last.offset + 1) for partition, (_, last) in spans.items()}
        return self.rows_before(bounds, *conditions, others=others)

    @property
    def migrate(self) -> str:
        return f"deploy the spec and run `ratchet migrate {self.spec.name}`"

    @property
    def reload(self) -> tuple[str, ...]:
        """The steps that replace the table with a new copy."""
        start = 'give the sink a new name and set `begin="unread"` in its route\'s Topic', self.migrate
        if not (self.spec.routes or self.spec.transform or self.source.is_several):
            start = "move source and sinks into `routes=[Route(…)]`", *start
        elif not self.spec.routes:
            start = (
                'give the pipeline and its sinks new names and set `begin="latest"` in the Topic',
                "deploy the spec, migrate the new pipeline and let it run once",
            )
        return *start, SNAPSHOT, "move readers to the new table"

    def difference(
        self, cause: DifferenceCause, problem: str, *steps: str, note: str = "", is_certain: bool = False
    ) -> SourceDifference:
        remedy = "; ".join(steps)
        remedy = f"{remedy[0].upper()}{remedy[1:]}.{note and f' {note}.'}"
        return SourceDifference(self.sink.name, self.topic, cause, problem, remedy, is_certain)
