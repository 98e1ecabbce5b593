"""The stored starting offsets of sinks that start later than their route."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass

from sqlalchemy import Connection, Executable, delete, insert, select, update

from ratchet.ledger.database.prebuilt import Param, Prebuilt
from ratchet.ledger.schema import sink_starts


@dataclass(frozen=True)
class SinkStart:
    """A sink's first offset in each Kafka partition, as of the source generation `source`."""

    topic: str
    rule: str
    source: int
    offsets: Mapping[int, int]
    first_txid: int
    withdrawn: bool = False
    """Whether the last migrated spec did not declare the sink."""


def read(conn: Connection, pipeline: str) -> dict[tuple[str, ...], SinkStart]:
    """Return the starts by (schema, table), including those of sinks that are no longer declared."""
    return {
        tuple(row.sink.split(".")): SinkStart(
            row.topic,
            row.rule,
            row.source,
            {int(p): offset for p, offset in row.offsets.items()},
            row.first_txid,
            row.withdrawn,
        )
        for row in _of_pipeline(conn, pipeline)
    }


@Prebuilt
def _of_pipeline(pipeline: Param) -> Executable:
    return select(sink_starts).where(sink_starts.c.pipeline == pipeline)


def store(conn: Connection, pipeline: str, table: tuple[str, str], start: SinkStart) -> None:
    conn.execute(insert(sink_starts).values(pipeline=pipeline, sink=".".join(table), **asdict(start)))


def remove(conn: Connection, pipeline: str, table: tuple[str, str]) -> None:
    conn.execute(delete(sink_starts).where(sink_starts.c.pipeline == pipeline, sink_starts.c.sink == ".".join(table)))


def withdraw_others(conn: Connection, pipeline: str, declared: Iterable[tuple[str, str]]) -> None:
    """Mark exactly the starts of undeclared sinks as withdrawn."""
    is_withdrawn = sink_starts.c.sink.not_in([".".join(table) for table in declared])
    conn.execute(update(sink_starts).where(sink_starts.c.pipeline == pipeline).values(withdrawn=is_withdrawn))
