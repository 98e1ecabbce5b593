"""Record lineage: from an offset to its transaction and rows, and from a row to its transactions and offsets."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

from sqlalchemy import Connection, func, select, text, true
from sqlalchemy.exc import DataError, OperationalError, ProgrammingError

from ratchet.errors import SettingsError
from ratchet.ledger.connection import Ledger
from ratchet.ledger.rows import Line, Transaction
from ratchet.ledger.schema import losses, ranges, sources, transactions
from ratchet.ledger.states import State
from ratchet.ledger.topics import of_kafka
from ratchet.ledger.transactions import newest_revision, read_line
from ratchet.operate.naming import TOPIC, partition_of, resolve_partition
from ratchet.sinks import retention
from ratchet.sinks.lookup import all_sinks_of, sinks_of
from ratchet.sinks.planning import by_index
from ratchet.sinks.port import Sink
from ratchet.sinks.types import POSITION, TXID
from ratchet.spec.pipeline import Pipeline
from ratchet.values.plain import plain

_CANCELED = "57014"
MAX_RESULTS = 100
"""The maximum number of rows, or of origins, to report."""


class Unknown(StrEnum):
    """The reason that a record's rows in a sink cannot be identified."""

    NOT_COMMITTED = "not_committed"
    """The transaction is not committed yet, or was voided."""
    COMBINED = "combined"
    """Each row aggregates many records, as in an Accumulate."""
    MERGED = "merged"
    """Compaction has merged the transaction's deltas, keeping only the latest row of each key."""
    REPLACED = "replaced"
    """The transform produced no row, or a later record with the same key in the transaction replaced it."""
    EXPIRED = "expired"
    """The rows were older than the sink's retention period."""
    DIRECT = "direct"
    """The rows are only in the sink's destination."""


@dataclass(frozen=True)
class Found:
    """A record's rows in one sink, as values by column, or the reason they are unknown."""

    sink: str
    rows: tuple[Mapping[str, object], ...]
    unknown: Unknown | None


@dataclass(frozen=True)
class Place:
    """The transaction containing an offset in one source generation. `lost_why` is set for an accepted loss."""

    source: int
    topic: str
    txid: int
    revision: int
    state: State
    from_offset: int
    until_offset: int
    lost_why: str | None
    sinks: tuple[Found, ...]


@dataclass(frozen=True)
class Where:
    """The location of a record. `topic` is None if the pipeline has never run.

    `planned_until` is the partition's planned end offset, or None if nothing is planned.
    """

    pipeline: str
    topic: str | None
    partition: int
    offset: int
    planned_from: int | None
    planned_until: int | None
    places: tuple[Place, ...]
    is_of_several: bool = False
    """Whether the pipeline reads several topics."""


@dataclass(frozen=True)
class Made:
    """The transaction that produced a row, and the record if the sink tracks it; otherwise `topic` lists all topics."""

    txid: int
    revision: int
    topic: str
    partition: int | None
    offset: int | None


@dataclass(frozen=True)
class Origins:
    """The transactions and records that produced the matching rows. `more` is set if the list is truncated.

    Up to txid `merged`, a transaction also represents the earlier ones compacted into it.
    """

    pipeline: str
    sink: str
    columns: tuple[str, ...]
    made: tuple[Made, ...]
    more: bool
    merged: int


def where(ledger: Ledger, spec: Pipeline, partition: int, offset: int, topic: str | None = None) -> Where:
    """Find the transaction that contains an offset in each source generation, and the record's rows in each sink.

    Raises SettingsError if `topic` is not one of the pipeline's, or is omitted although there are several.
    """
    with ledger.snapshot() as conn:
        line = read_line(conn, spec.name)
        if line is None:
            return Where(spec.name, topic, partition, offset, None, None, ())
        at = partition_of(spec.name, line.topics, topic, partition)
        r, s = ranges.c, sources.c
        # Ranges are consecutive, so only the first one that ends after the offset can contain it.
        conditions = (r.pipeline == s.pipeline, r.source == s.source, r.partition == at, r.until_offset > offset)
        candidate = select(ranges).where(*conditions).order_by(r.until_offset).limit(1).lateral("holds")
        query = select(s.source, candidate.c.txid, candidate.c.from_offset, candidate.c.until_offset)
        query = query.join(candidate, true()).where(s.pipeline == spec.name, candidate.c.from_offset <= offset)
        rows = conn.execute(query.order_by(s.source)).all()
        places = tuple(_locate(conn, spec, line, at, offset, *row) for row in rows)
        return Where(
            spec.name, line.topics.name(at), partition, offset, *_planned(conn, line, at), places, len(line.topics) > 1
        )


def origins(ledger: Ledger, spec: Pipeline, sink: str, key: Mapping[str, str], seconds: float = 0) -> Origins:
    """Find the transactions and records that produced a sink's visible rows with these column values.

    A nonzero `seconds` is the query timeout. Raises SettingsError for an unknown sink or column, a value of the wrong
    type, an incomplete key, a partition whose topic is ambiguous, or a timeout.
    """
    target = _searchable_sink(spec, sink, key)
    with ledger.snapshot() as conn:
        line = read_line(conn, spec.name)
        if line is None:
            return Origins(spec.name, sink, tuple(key), (), False, 0)
        # Interpret timestamps without a time zone in the same way on every server.
        conn.execute(text("set local timezone to 'UTC'"))
        conn.execute(text(f"set local statement_timeout to {int(seconds * 1000)}"))
        try:
            filters = key if target.key_names else resolve_partition(spec.name, line.topics, key)
            rows = conn.execute(target.made_by(spec.name, filters, line.head).limit(MAX_RESULTS + 1)).all()
        except OperationalError as error:
            if getattr(error.orig, "sqlstate", None) != _CANCELED:
                raise
            raise SettingsError(
                f"{spec.name}: {sink}: the search took longer than {seconds:g} s. Create an index on these columns, "
                "or use `ratchet origin`, which has no timeout."
            ) from None
        except (DataError, ProgrammingError) as error:
            state = getattr(error.orig, "sqlstate", None)
            raise SettingsError(
                f"{spec.name}: {sink}: a value is invalid for its column's type, or PostgreSQL cannot compare that "
                f"type ({state})"
            ) from None
        names = ", ".join(line.topics.names)
        revisions = {txid: _visible_revision_number(conn, spec.name, txid) for txid in {row[0] for row in rows}}
        positions = sorted(
            {(row[0], row[1], row[2]) for row in rows[:MAX_RESULTS]}, key=lambda at: (at[0], at[1] or 0, at[2] or 0)
        )
        return Origins(
            spec.name,
            sink,
            tuple(key),
            tuple(
                Made(txid, revisions[txid], *(line.topics.place(p) if p is not None else (names, None)), o)
                for txid, p, o in positions
            ),
            len(rows) > MAX_RESULTS,
            line.compacted if target.is_compacted and not target.derived_from else 0,
        )


def _locate(
    conn: Connection,
    spec: Pipeline,
    line: Line,
    partition: int,
    offset: int,
    source: int,
    txid: int,
    from_offset: int,
    until_offset: int,
) -> Place:
    row = _visible_revision(conn, spec.name, txid)
    c = losses.c
    conditions = (c.pipeline == spec.name, c.txid == txid, c.source == source, c.partition == partition)
    lost = select(c.reason).where(*conditions, c.from_offset <= offset, c.until_offset > offset).limit(1)
    return Place(
        source,
        line.topics.name(partition),
        txid,
        row.revision,
        row.state,
        from_offset,
        until_offset,
        conn.execute(lost).scalar_one_or_none(),
        tuple(_sink_rows(conn, spec, line, sink, row, partition, offset) for sink in sinks_of(spec)),
    )


def _sink_rows(
    conn: Connection, spec: Pipeline, line: Line, sink: Sink, row: Transaction, partition: int, offset: int
) -> Found:
    query = sink.rows_at(spec.name, row.txid, partition, offset)
    if row.state != State.COMMITTED:
        return Found(sink.name, (), Unknown.NOT_COMMITTED)
    if sink.is_direct:
        return Found(sink.name, (), Unknown.DIRECT)
    if query is None:
        return Found(sink.name, (), Unknown.COMBINED)
    # After revisions have scattered the rows, PostgreSQL would otherwise scan the whole table.
    with by_index(conn):
        cells = conn.execute(query.limit(MAX_RESULTS)).mappings().all()
    # Readers see Kafka's partition number, with the topic in a separate column.
    shown = (
        {name: of_kafka(value) if name == POSITION[0].name else value for name, value in each.items()} for each in cells
    )
    rows = tuple({name: plain(value) for name, value in each.items()} for each in shown)
    if rows:
        return Found(sink.name, rows, None)
    if row.txid <= retention.last_expired_txid(conn, spec.name, [sink.table]):
        return Found(sink.name, (), Unknown.EXPIRED)
    if sink.is_compacted:
        return Found(sink.name, (), Unknown.MERGED if row.txid <= line.compacted else Unknown.REPLACED)
    return Found(sink.name, (), None)


def _visible_revision(conn: Connection, pipeline: str, txid: int) -> Transaction:
    """Return the revision that is visible in the sinks, or else the newest one."""
    c = transactions.c
    conditions = (c.pipeline == pipeline, c.txid == txid, c.state == State.COMMITTED)
    applied = select(transactions).where(*conditions).order_by(c.revision.desc()).limit(1)
    return Transaction.one_or_none(conn.execute(applied)) or newest_revision(conn, pipeline, txid)


def _visible_revision_number(conn: Connection, pipeline: str, txid: int) -> int:
    """Return the number of the visible revision, or 0 if the transaction was pruned."""
    c = transactions.c
    conditions = (c.pipeline == pipeline, c.txid == txid, c.state == State.COMMITTED)
    return conn.execute(select(func.coalesce(func.max(c.revision), 0)).where(*conditions)).scalar_one()


def _planned(conn: Connection, line: Line, partition: int) -> tuple[int | None, int | None]:
    """Return the start and end of a partition's planned offsets in the current source generation."""
    r = ranges.c
    conditions = (r.pipeline == line.pipeline, r.source == line.source, r.partition == partition)
    ends = select(r.until_offset).where(*conditions)
    first = conn.execute(ends.order_by(r.until_offset).limit(1)).scalar_one_or_none()
    last = conn.execute(ends.order_by(r.until_offset.desc()).limit(1)).scalar_one_or_none()
    return first, last


def _searchable_sink(spec: Pipeline, name: str, key: Mapping[str, str]) -> Sink:
    sinks = {sink.name: sink for sink in all_sinks_of(spec)}
    if name not in sinks:
        raise SettingsError(f"{spec.name}: there is no sink {name!r}; it has {', '.join(sinks)}")
    target = sinks[name]
    columns = target.key_names or [*(column.name for column in (*target.written, TXID)), TOPIC]
    for column in key:
        if column not in columns:
            raise SettingsError(f"{spec.name}: {name} has no searchable column {column!r}; it has {', '.join(columns)}")
    if target.key_names and set(key) != set(target.key_names) or not key:
        raise SettingsError(f"{spec.name}: a search of {name} needs its whole key: {', '.join(columns)}")
    return target
