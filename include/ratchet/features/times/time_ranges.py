"""The Kafka timestamps that each transaction covers, and a period's transactions by those or by event time."""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import groupby

from sqlalchemy import ColumnElement, Connection, Executable, and_, delete, exists, func, or_, select
from sqlalchemy.dialects.postgresql import insert

from ratchet.errors import NotRevisable
from ratchet.features.times import event_times
from ratchet.features.times.time_fields import TimeFields
from ratchet.ledger.database.prebuilt import Param, Prebuilt
from ratchet.ledger.requests import among
from ratchet.ledger.rows import PipelineState, Prune, Transaction
from ratchet.ledger.schema import event_ranges, prunes, slices, time_ranges, transactions
from ratchet.ledger.states import State
from ratchet.ledger.times.event_ranges import overlaps_period
from ratchet.ledger.times.time_range import Period
from ratchet.spec.event_time import EventColumn
from ratchet.spec.pipeline import Pipeline
from ratchet.values.spans import spans


@dataclass(frozen=True)
class Overlap:
    """The transactions up to the head that have, or may have, records from a period."""

    committed: tuple[int, ...] = ()
    voided: tuple[int, ...] = ()
    unknown: tuple[int, ...] = ()
    """Committed transactions without a time range that were planned after the period began."""
    pruned: bool = False
    """Whether pruned transactions may have such records."""
    warnings: tuple[str, ...] = field(default=(), compare=False)
    """Sentences about transactions whose event times can no longer be read."""

    def describe_empty(self, spec: Pipeline, period: str) -> str:
        """Explain that no transaction was found."""
        column = f" by {spec.time_column}" if spec.time_column else ""
        problem = f"{spec.name}: no committed transaction has records from {period}{column}."
        return " ".join([problem, f"Check the dates against `ratchet status {spec.name}`.", *self.warnings])


def check_dated(spec: Pipeline) -> None:
    """Raise NotRevisable unless it is clear which time of a record dates refer to."""
    if problem := spec.dates_problem:
        raise NotRevisable(f"{spec.name}: {problem}")


def has_range(spec: Pipeline) -> ColumnElement[bool]:
    """Return whether the enclosing query's transaction has a known range of the times that dates refer to."""
    if column := spec.event_column:
        return event_times.is_known(column)
    return exists().where(time_ranges.c.pipeline == transactions.c.pipeline, time_ranges.c.txid == transactions.c.txid)


def store_from_votes(conn: Connection, *rows: Transaction) -> None:
    """Store the time ranges of consecutive prepared transactions, unless a slice voted before votes had timestamps."""
    for epoch, same in groupby(rows, lambda row: row.epoch):
        txids = [row.txid for row in same]
        _insert_from_votes(conn, rows[0].pipeline, txids[0], txids[-1], epoch)


@Prebuilt
def _insert_from_votes(pipeline: Param, first: Param, last: Param, epoch: Param) -> Executable:
    s = slices.c
    query = (
        select(s.pipeline, s.txid, func.min(s.earliest), func.max(s.latest))
        .where(s.pipeline == pipeline, s.txid.between(first, last), s.epoch == epoch)
        .group_by(s.pipeline, s.txid)
        .having(func.bool_and((s.records == 0) | s.earliest.is_not(None)))
    )
    return insert(time_ranges).from_select(time_ranges.c.keys(), query).on_conflict_do_nothing()


def prune(conn: Connection, spec: Pipeline, progress: Prune, until: int) -> None:
    """Delete the time ranges up to a txid, before their transactions are deleted.

    Records can be dated after their commit. If any is later than the prune's own time, txid 0 keeps the latest.
    """
    t, r = transactions.c, time_ranges.c
    batch = r.pipeline == spec.name, r.txid.between(1, until)
    query = select(func.max(func.least(r.latest, t.txn_time + spec.max_future)))
    query = query.where(*batch, t.pipeline == r.pipeline, t.txid == r.txid, r.latest > progress.committed_before)
    if latest := conn.execute(query).scalar():
        anchor = insert(time_ranges).values(pipeline=spec.name, txid=0, latest=latest)
        later = {"latest": func.greatest(r.latest, latest)}
        conn.execute(anchor.on_conflict_do_update(index_elements=[r.pipeline, r.txid], set_=later))
    conn.execute(delete(time_ranges).where(*batch))
    event_times.prune(conn, spec.name, until)


def in_flight(conn: Connection, spec: Pipeline, state: PipelineState, period: Period) -> tuple[list[int], list[int]]:
    """Return the uncommitted transactions with a result from the period, and the others that have a running slice."""
    t, s = transactions.c, slices.c
    limit = t.txn_time + spec.max_future
    overlaps = and_(func.least(s.earliest, limit) < period.end, s.latest >= period.start, limit >= period.start)
    if column := spec.event_column:
        overlaps = event_times.vote_may_overlap(column, period)
    query = (
        select(t.txid, func.bool_or(overlaps), func.bool_or(s.voted_at.is_(None) & (s.try_number > 0)))
        .join(slices, and_(s.pipeline == t.pipeline, s.txid == t.txid, s.epoch == t.epoch))
        .where(t.pipeline == spec.name, t.txid > state.head)
        .where(t.state.in_([State.OPEN, State.PREPARED]))
    )
    rows = conn.execute(query.group_by(t.txid).order_by(t.txid)).all()
    return [txid for txid, voted, _ in rows if voted], [txid for txid, voted, running in rows if running and not voted]


def overlapping(conn: Connection, spec: Pipeline, state: PipelineState, period: Period, after: int = 0) -> Overlap:
    """Find a period's transactions with a txid above `after`."""
    column, after = spec.event_column, max(after, state.pruned)
    if column:
        return _by_event_time(conn, spec, state, period, after, column)
    return _by_kafka_time(conn, spec, state, period, after)


def _by_event_time(
    conn: Connection, spec: Pipeline, state: PipelineState, period: Period, after: int, column: EventColumn
) -> Overlap:
    """Select by the ranges of the column's current definition, and of those that produced a result.

    Any transaction can have future event times. But if one whose records are gone failed every later period, a pipeline
    that adds `event_time` could never be backfilled again. It therefore counts for a period that begins more than
    `max_future` after its load only if other records are dated that far ahead.
    """
    t, e = transactions.c, event_ranges.c
    in_period = e.time_column == column.name, overlaps_period(period)
    # A preview may have scanned with a definition that was never deployed.
    overlaps = event_times.has_row(*in_period, event_times.is_of(column) | e.revision.is_not(None))
    overlaps |= event_times.is_lost(column) & event_times.has_row(*in_period)
    is_old = event_times.is_lost(column) & (t.txn_time + spec.max_future < period.start)
    query = (
        select(t.txid, t.state, t.txn_time, overlaps.label("overlaps"), is_old.label("is_old"))
        .where(t.pipeline == spec.name, t.revision == 0, t.txid.between(after + 1, state.head))
        .order_by(t.txid)
    )
    assumed = conn.scalars(query.where(t.state == State.COMMITTED, event_times.is_assumed(column), ~overlaps)).all()
    fields = TimeFields(conn, spec, column.name)
    moved = fields.changed_among(assumed)
    rows = conn.execute(query.where(overlaps | ~event_times.is_known(column) | among(t.txid, sorted(moved)))).all()
    unknown = [row for row in rows if row.state == State.COMMITTED and not row.overlaps]
    old = {row.txid: row.txn_time for row in unknown if row.is_old}
    if old and event_times.is_dated_ahead(conn, spec.name, column, period, max(old.values())):
        old = {}
    unchecked = [spans(old)] if old else []
    pruned = conn.execute(
        select(exists().where(e.pipeline == spec.name, e.txid <= state.pruned, *in_period))
    ).scalar_one()
    is_outside = state.pruned and not pruned
    if is_outside and (
        not event_times.covers_pruned(conn, column, state) or fields.may_have_changed_up_to(state.pruned)
    ):
        loaded_by = conn.scalar(select(func.max(prunes.c.committed_before)).where(prunes.c.pipeline == spec.name))
        pruned = _may_be_pruned(conn, spec, state, period)
        pruned = pruned or bool(loaded_by and event_times.is_dated_ahead(conn, spec.name, column, period, loaded_by))
        unchecked += [] if pruned else ["pruned transactions"]
    warnings = [
        f"WARNING: the {spec.time_label} of {each} are unknown, because the records cannot be read. They were "
        "loaded before this period, and no readable record is dated that far ahead."
        for each in unchecked
    ]
    if moved:
        warnings.append(
            f"WARNING: {column.name} had another source field, type, pattern or time zone in {spans(moved)}. If the "
            "field was only renamed, list both names in the format, as in `from new_name or old_name`, and keep their "
            "order. If a replaced time pattern was right for those records and matches no newer value, list it again."
        )
    if unmoved := set(assumed) - moved:
        warnings.append(
            f"WARNING: an earlier definition of {column.name} dates {spans(unmoved)}, whose records cannot be read "
            "again. Any rows that the current one would move into this period are missing."
        )
    return Overlap(
        tuple(row.txid for row in rows if row.state == State.COMMITTED and row.overlaps),
        tuple(row.txid for row in rows if row.state == State.VOIDED and row.overlaps),
        tuple(row.txid for row in unknown if row.txid not in old),
        pruned,
        tuple(warnings),
    )


def _may_be_pruned(conn: Connection, spec: Pipeline, state: PipelineState, period: Period) -> bool:
    r = time_ranges.c
    is_earlier = exists().where(prunes.c.pipeline == spec.name, prunes.c.committed_before >= period.start)
    is_reached = exists().where(r.pipeline == spec.name, r.txid <= state.pruned, r.latest >= period.start)
    return conn.execute(select(is_earlier | is_reached)).scalar_one()


def _by_kafka_time(conn: Connection, spec: Pipeline, state: PipelineState, period: Period, after: int) -> Overlap:
    """Select by the ranges of Kafka timestamps.

    A timestamp counts as at most `max_future` after its transaction was planned. Otherwise one record dated 2099 would
    make its transaction part of every later period.
    """
    t, r = transactions.c, time_ranges.c
    limit = t.txn_time + spec.max_future
    overlaps = and_(func.least(r.earliest, limit) < period.end, r.latest >= period.start, limit >= period.start)
    query = (
        select(t.txid, t.state, r.txid.is_not(None).label("is_known"))
        .outerjoin(time_ranges, and_(r.pipeline == t.pipeline, r.txid == t.txid))
        .where(t.pipeline == spec.name, t.revision == 0, t.txid.between(after + 1, state.head))
        .where(or_(overlaps, r.txid.is_(None) & (t.txn_time >= period.start)))
    )
    rows = conn.execute(query.order_by(t.txid)).all()
    return Overlap(
        tuple(row.txid for row in rows if row.state == State.COMMITTED and row.is_known),
        tuple(row.txid for row in rows if row.state == State.VOIDED and row.is_known),
        tuple(row.txid for row in rows if row.state == State.COMMITTED and not row.is_known),
        _may_be_pruned(conn, spec, state, period),
    )
