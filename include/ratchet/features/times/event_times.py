"""Records the event times of commits, and finds transactions by them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import (
    ColumnElement,
    Connection,
    Exists,
    case,
    delete,
    exists,
    func,
    literal,
    literal_column,
    select,
    tuple_,
    update,
)
from sqlalchemy.dialects.postgresql import JSONB

from ratchet.ledger.rows import PipelineState, Transaction
from ratchet.ledger.schema import event_ranges, pipelines, slices, transactions
from ratchet.ledger.states import State
from ratchet.ledger.times.event_ranges import Coverage, EventRange, spans_of, widen
from ratchet.ledger.times.time_range import Period
from ratchet.ledger.transactions import is_repair_row
from ratchet.spec.event_time import EventColumn
from ratchet.spec.periods import Periods
from ratchet.values.time_spans import Spans, merged, to_micros

_E, _T = event_ranges.c, transactions.c


def vote_of(
    column: EventColumn | None, spans: Spans, close: Periods | None = None, period_spans: Spans = ()
) -> dict[str, Any] | None:
    """Return the stored form of a slice's event times. It names the column, which is outside the code hash."""
    vote: dict[str, Any] = {"column": column and column.name, "definition": column and column.definition}
    if column:
        vote["formats"] = column.formats
    if close:
        vote["periods"] = {"column": close.column, "spans": period_spans}
    return {**vote, "spans": spans} if column or close else None


def _is_measured(column: EventColumn) -> ColumnElement[bool]:
    """Return whether a slice's job has measured this column."""
    vote = slices.c.event_times
    decodes_the_same = (slices.c.dead_letters == 0) | vote.contains({"formats": column.formats})
    return (vote.contains({"column": column.name, "definition": column.definition}) & decodes_the_same).is_(True)


def vote_may_overlap(column: EventColumn, period: Period) -> ColumnElement[bool]:
    """Return whether a slice has voted for records that may be from the period."""
    path: ColumnElement[str] = literal_column("'strict $.spans[*] ? (@[0] < $end && @[1] >= $start)'::jsonpath")
    limits = literal({"start": to_micros(period.start), "end": to_micros(period.end)}, JSONB)
    return (slices.c.records > 0) & (~_is_measured(column) | func.jsonb_path_exists(slices.c.event_times, path, limits))


def record_commits(conn: Connection, column: EventColumn | None, rows: Sequence[Transaction]) -> None:
    """Store the event times of commits of different transactions, given in txid order."""
    if not (rows := [row for row in rows if not row.is_erasure]):
        return
    s, pipeline, votes = slices.c, rows[0].pipeline, defaultdict[int, list[Spans | None]](list)
    # The votes of a dated replay have the times of all records, but only the dead letters of some.
    with_dead_letters, ranges = {row.txid for row in rows if row.is_partial}, defaultdict[str, list[EventRange]](list)
    if column:
        epochs = s.pipeline == pipeline, tuple_(s.txid, s.epoch).in_([(row.txid, row.epoch) for row in rows])
        query = select(s.txid, case((_is_measured(column), s.event_times["spans"])), s.dead_letters)
        query = query.where(*epochs, s.txid.between(rows[0].txid, rows[-1].txid), s.records > 0)
        for txid, vote, dead_letters in conn.execute(query):
            votes[txid].append(vote)
            with_dead_letters.update([txid] if dead_letters else [])
    for row in rows:
        is_measured = column is not None and None not in votes[row.txid]
        if row.is_release:
            # The released records may have had no usable value when the other rows were stored.
            others = update(event_ranges).where(_E.pipeline == pipeline, _E.txid == row.txid)
            others = others.where(_E.time_column != column.name) if column and is_measured else others
            conn.execute(others.values(coverage=Coverage.PARTIAL))
        if column:
            spans = merged(span for vote in votes[row.txid] for span in vote or ())
            is_whole = is_measured and not row.is_release
            coverage, revision = (Coverage.COMPLETE, row.revision) if is_whole else (Coverage.PARTIAL, None)
            definition = column.definition_for(has_dead_letters=is_whole and row.txid in with_dead_letters)
            ranges[definition].append(EventRange(row.txid, spans, coverage, revision))
    if column:
        for definition, some in ranges.items():
            widen(conn, pipeline, column.name, definition, some)


def is_of(column: EventColumn) -> ColumnElement[bool]:
    return (_E.time_column == column.name) & _E.definition.in_([column.definition, column.formats])


def has_row(*conditions: ColumnElement[bool]) -> Exists:
    """Return whether the enclosing query's transaction has such a row."""
    return exists().where(_E.pipeline == _T.pipeline, _E.txid == _T.txid, *conditions).correlate(transactions)


def is_lost(column: EventColumn) -> Exists:
    return has_row(is_of(column), _E.coverage == Coverage.LOST)


def is_known(column: EventColumn) -> ColumnElement[bool]:
    """Return whether a transaction's range is known. An earlier definition's counts once the records are gone."""
    is_complete = _E.coverage == Coverage.COMPLETE
    return has_row(is_of(column), is_complete) | (is_lost(column) & has_row(_E.time_column == column.name, is_complete))


def is_assumed(column: EventColumn) -> ColumnElement[bool]:
    """Return whether a transaction's range is known only from another definition of the column."""
    s, definition = slices.c, {"column": column.name, "definition": column.definition}
    has_voted = exists().where(s.pipeline == _T.pipeline, s.txid == _T.txid, s.event_times.contains(definition))
    is_read = has_row(is_of(column), _E.coverage == Coverage.COMPLETE)
    return is_lost(column) & is_known(column) & ~is_read & ~has_voted.correlate(transactions)


def is_dated_ahead(conn: Connection, pipeline: str, column: EventColumn, period: Period, loaded_by: datetime) -> bool:
    """Return whether any known time is as far ahead of its load as the period is of the loads up to `loaded_by`.

    Times that are over a year further ahead do not count. Otherwise one record dated 2099 would count for every period.
    """
    created = conn.execute(select(pipelines.c.created_at).where(pipelines.c.pipeline == pipeline)).scalar_one()
    least, most = period.start - loaded_by, period.end - min(created, loaded_by) + timedelta(days=366)
    is_ahead = _E.times.bool_op("&&")(func.tstzrange(_T.txn_time + least, _T.txn_time + most))
    query = exists().where(_T.pipeline == pipeline, _T.revision == 0, has_row(is_of(column), is_ahead))
    return conn.execute(select(query)).scalar_one()


def prune(conn: Connection, pipeline: str, until: int) -> None:
    """Merge the rows up to a txid into one row per column with txid 0, before their transactions are deleted.

    That row is complete if every transaction that was ever pruned had a complete row.
    """
    pruned = select(_T.txid).where(_T.pipeline == pipeline, _T.txid.between(1, until), _T.revision == 0)
    needed = set(conn.scalars(pruned.where(_T.state == State.COMMITTED)))
    if conn.scalar(pruned.where(_T.txid == 1)) is None:
        needed.add(0)
    spans, complete = defaultdict[str, list[tuple[int, int]]](list), defaultdict[str, set[int]](set)
    for row in conn.execute(delete(event_ranges).where(_E.pipeline == pipeline, _E.txid <= until).returning(*_E)):
        spans[row.time_column] += spans_of(row.times)
        if row.coverage == Coverage.COMPLETE:
            complete[row.time_column].add(row.txid)
    for name, times in spans.items():
        coverage = Coverage.COMPLETE if needed <= complete[name] else Coverage.LOST
        widen(conn, pipeline, name, "", [EventRange(0, merged(times), coverage)])


def covers_pruned(conn: Connection, column: EventColumn, state: PipelineState) -> bool:
    """Return whether the event times of all pruned transactions are known. A prune may not have finished."""
    anchor = exists().where(_E.pipeline == state.pipeline, _E.txid == 0, _E.time_column == column.name)
    unknown = exists().where(*are_results(state.pipeline), _T.txid <= state.pruned, ~is_known(column))
    return conn.execute(select(anchor.where(_E.coverage == Coverage.COMPLETE) & ~unknown)).scalar_one()


def are_results(pipeline: str) -> list[ColumnElement[bool]]:
    """Select the committed loads and replays."""
    return [_T.pipeline == pipeline, _T.state == State.COMMITTED, _T.releases.is_(None), ~is_repair_row()]
