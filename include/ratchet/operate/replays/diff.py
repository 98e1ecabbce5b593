"""Compares the current code's rows with the committed ones, for each transaction by itself."""

# PyArrow has no type annotations.
# pyright: reportUnknownMemberType=false, reportUnknownArgumentType=false, reportUnknownVariableType=false

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import groupby
from typing import Protocol, runtime_checkable

from sqlalchemy import ColumnElement, Connection, Table, insert, literal
from sqlalchemy.exc import DataError

from ratchet.errors import (
    GONE,
    BadRow,
    IllegalMove,
    KeptRecordsDamaged,
    NotRevisable,
    Refused,
    ReplayLoss,
    TransformError,
)
from ratchet.features.attempts import work_of
from ratchet.features.corrections import baselines, removed_columns
from ratchet.features.corrections.attempts import selection_of
from ratchet.features.corrections.eligibility import Eligibility
from ratchet.features.corrections.partial import partly_selected
from ratchet.features.gaps import sink_gaps
from ratchet.features.row_checks import row_limits
from ratchet.ledger.connection import Ledger, be_patient
from ratchet.ledger.revisions import RevisionKind
from ratchet.ledger.rows import Transaction
from ratchet.ledger.states import State
from ratchet.ledger.times.time_range import ALL_TIME, Periods
from ratchet.ledger.transactions import newest_revision, read_line
from ratchet.ledger.work import SliceWork, counted
from ratchet.operate.replays import replay
from ratchet.operate.replays.candidates import Candidates
from ratchet.protocol.applied import newest_applied, newest_whole, voted_of
from ratchet.protocol.failures import first_line
from ratchet.sinks import chunks, delta
from ratchet.sinks.carried import Carried
from ratchet.sinks.lookup import sinks_of, totals_of
from ratchet.sinks.port import Sink
from ratchet.sinks.revisions import comparison
from ratchet.sinks.revisions.comparison import SinkDifference
from ratchet.sinks.schema import validation
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.values.record_set import RecordSet

RowConsumer = Callable[[Sink, Iterator[bytes]], None]
"""Receives a sink's rows as chunks of binary COPY data."""
Reprocessor = Callable[[Sequence[SliceWork], RowConsumer], RecordSet | None]
"""Reprocesses slices, and calls the consumer for each sink that receives rows. Returns a dated replay's records."""
DISTURBED = "changed during the comparison. Repeat the dry run."
Encoded = tuple[Mapping[str, Sequence[bytes]], RecordSet]
"""What a `Reprocessor` gives its consumer, by sink, and what it returns."""
_FAILURES = (*GONE, BadRow, KeptRecordsDamaged, Refused, ReplayLoss, TransformError)


@runtime_checkable
class BatchReprocessor(Protocol):
    """A `Reprocessor` that can do small transactions together."""

    def encode_many(self, transactions: Sequence[Sequence[SliceWork]]) -> Mapping[int, Encoded]:
        """Return the results by txid. The transactions that are left out have to be reprocessed one by one."""
        ...


@dataclass(frozen=True)
class Difference:
    """The changes that replaying one transaction would make, or the reason it would fail."""

    txid: int
    sinks: tuple[SinkDifference, ...]
    fails: str | None = None
    not_compared: tuple[str, ...] = ()
    """The sinks whose rows are not in PostgreSQL."""
    replaced: dict[str, int] = field(default_factory=dict[str, int])
    """The committed rows or keys that the replay replaces, by destination, according to the ledger."""
    not_inspected: tuple[str, ...] = ()
    """The destinations and committers whose own code decides what the replay deletes."""
    repairs: tuple[str, ...] = ()
    """The detached direct sinks that the replay is limited to, if a full replay is impossible."""
    totals: dict[str, str] = field(default_factory=dict[str, str])
    """The parent of each `of=` total."""


def lines_of(difference: Difference) -> list[str]:
    """Format the result as command output."""
    if difference.fails:
        return [f"transaction {difference.txid}: a replay would fail: {difference.fails}"]
    lines: list[str] = []
    for each in difference.sinks:
        lines.append(f"transaction {difference.txid}: {each}")
        lines += [f"    {example}" for example in each.examples if not each.is_share]
    notes = [replay.describe_repair(difference.repairs)] if difference.repairs else []
    notes += [f"{sink}: not compared, because its rows are not in PostgreSQL" for sink in difference.not_compared]
    notes += [f"replaces up to {counted(rows, 'row')} in {address}" for address, rows in difference.replaced.items()]
    notes += [f"{name}: not inspected; its own code decides what is deleted" for name in difference.not_inspected]
    return lines + [f"transaction {difference.txid}: {note}" for note in notes]


def differences(
    ledger: Ledger,
    spec: Pipeline,
    reprocess: Reprocessor,
    *txids: int,
    voided: bool = False,
    accept_loss: bool = False,
    stale: bool = False,
    candidates: Candidates | None = None,
    periods: Periods | None = None,
    erased: Mapping[int, RecordSet] | None = None,
) -> Iterator[Difference | tuple[int, str]]:
    """Yield the changes that replaying each transaction would make, in txid order and without applying them.

    Yields (txid, reason) for a transaction that would be skipped. New rows go into temporary tables, so memory is
    bounded by the output of a few Spark tasks. Gates and rules that span transactions are not evaluated. Raises
    NotRevisable or IllegalMove as a replay would. A `stale` replay fills accepted gaps. `candidates` also receives the
    new rows. `periods` select records as in a dated replay, and the `erased` ones are left out as if they were no
    longer kept.
    """
    comparer = _Comparer(
        ledger=ledger,
        spec=spec,
        reprocess=reprocess,
        accept_loss=accept_loss,
        stale=stale,
        candidates=candidates,
        periods=periods,
        erased=erased or {},
    )
    selected = sorted({*txids})
    with ledger.begin() as conn:
        validation.probe(conn, spec)
        state = read_line(conn, spec.name)
        if state is None:
            raise IllegalMove(f"pipeline {spec.name} is not in the ledger yet")
        eligibility = Eligibility(conn, spec, state, periods=periods)
        eligibility.check_range(*selected)
        wanted, left_out = replay.revisable_among(eligibility, selected, voided=voided)
    results: dict[int, Difference | tuple[int, str]] = {each[0]: each for each in left_out}
    results |= comparer.together(wanted)
    for txid in sorted({*wanted, *results}):
        yield results.get(txid) or comparer.alone(txid)


@dataclass(frozen=True)
class _Plan:
    """How a transaction would be replayed, while `applied` is its visible revision."""

    txid: int
    applied: int | None
    work: list[SliceWork]
    repairs: tuple[str, ...]
    is_partial: bool
    affected: list[Sink]


@dataclass(frozen=True)
class _Comparer:
    ledger: Ledger
    spec: Pipeline
    reprocess: Reprocessor
    accept_loss: bool
    stale: bool
    candidates: Candidates | None
    periods: Periods | None
    erased: Mapping[int, RecordSet]

    @property
    def _is_erasure(self) -> bool:
        return RevisionKind.of(periods=self.periods) is RevisionKind.ERASURE

    def alone(self, txid: int) -> Difference | tuple[int, str]:
        try:
            return self._compare(self._plans([txid]), {})[txid]
        except NotRevisable as error:
            return txid, str(error)
        except _FAILURES as error:
            return Difference(txid, (), str(error))
        except DataError as error:
            return Difference(txid, (), first_line(error, self.spec))

    def together(self, txids: Sequence[int]) -> dict[int, Difference]:
        """Compare as many transactions as possible with one Spark job and few queries. Failures are left to `alone`."""
        results: dict[int, Difference] = {}
        if len(txids) < 2 or self._is_erasure or not isinstance(self.reprocess, BatchReprocessor):
            return results
        with suppress(NotRevisable, *_FAILURES):
            plans = self._plans(txids)
            ready = self.reprocess.encode_many([plan.work for plan in plans])
            # A partial replay has its own conditions for the rows that it replaces.
            for _, group in groupby((p for p in plans if p.txid in ready), lambda p: (p.affected, p.is_partial and p)):
                results |= self._compare_ready(list(group), ready)
        return results

    def _compare_ready(self, plans: Sequence[_Plan], ready: Mapping[int, Encoded]) -> dict[int, Difference]:
        with suppress(NotRevisable, DataError, *_FAILURES):
            if results := self._compare(plans, ready):
                return results
        singles = (self._compare_ready([plan], ready) for plan in plans if len(plans) > 1)
        return {txid: difference for each in singles for txid, difference in each.items()}

    def _plans(self, txids: Sequence[int]) -> list[_Plan]:
        with self.ledger.begin(dry_run=True) as conn:
            eligibility = _eligibility(conn, self.spec, self.periods)
            partly = partly_selected(conn, self.spec, txids, self.periods)
            return [self._plan(conn, eligibility, txid, txid in partly) for txid in txids]

    def _plan(self, conn: Connection, eligibility: Eligibility, txid: int, is_partly_selected: bool) -> _Plan:
        spec, erased = self.spec, self.erased.get(txid)
        applied = newest_applied(conn, spec.name, txid)
        row = newest_whole(conn, spec.name, txid, State.COMMITTED) or newest_revision(conn, spec.name, txid)
        limits = row_limits.for_replay(conn, spec, txid)
        work = [replace(part, limits=limits) for part in work_of(conn, spec, row)]
        if not self.accept_loss:
            work = [replace(part, baseline=baselines.baseline(conn, spec, txid, part.token.slice)) for part in work]
        repairs = eligibility.repairs(txid)
        is_partial = not repairs and is_partly_selected
        if is_partial or erased:
            dates = self.periods if is_partial else ALL_TIME
            work = [_selecting(conn, spec, row, part, dates, erased or RecordSet()) for part in work]
        skipped = () if self.stale and not is_partial else sink_gaps.skipped_sinks(conn, spec, eligibility.state, txid)
        affected = [
            sink for sink in sinks_of(spec) if (not repairs or sink.name in repairs) and sink.name not in skipped
        ]
        return _Plan(txid, applied, work, repairs, is_partial, affected)

    def _compare(self, plans: Sequence[_Plan], ready: Mapping[int, Encoded]) -> dict[int, Difference]:
        """Compare one transaction, or several whole ones that affect the same sinks.

        Returns nothing for several if one would clear the values of a removed column.
        """
        spec, first, txids = self.spec, plans[0], [plan.txid for plan in plans]
        sinks = [sink for sink in first.affected if not sink.is_direct]
        with self.ledger.begin(dry_run=True) as conn:
            be_patient(conn)
            tables = {sink.name: comparison.create_candidate_table(conn, sink) for sink in sinks}
            replaced, *_ = [self._load(conn, plan, tables, ready.get(plan.txid)) for plan in plans]
            compared: dict[int, list[SinkDifference]] = {txid: [] for txid in txids}
            for sink in sinks:
                table, which = tables[sink.name], list[ColumnElement[bool]]()
                if first.is_partial and not sink.key_columns:
                    which = [delta.is_among(replaced)]
                elif first.is_partial and (committed := voted_of(conn, spec.name, sink, first.txid)):
                    ranges = [each for part in first.work for each in part.ranges]
                    carried = Carried(spec.name, sink.with_nullable_columns(), committed, ranges, replaced)
                    _add_carried(conn, table, carried)
                cleared = [self._cleared(conn, sink, txid, which) for txid in txids]
                if any(cleared) and len(plans) > 1:
                    return {}
                by_txid, changes = comparison.compare(conn, spec, sink, table, txids, which, cleared[0])
                for txid in txids:
                    compared[txid].append(by_txid[txid])
                if self.candidates:
                    self.candidates.add(conn, sink, txids, table, changes)
            _check_unchanged(conn, spec, plans, self.periods)
            return {plan.txid: _difference(conn, spec, plan, compared[plan.txid]) for plan in plans}

    def _load(self, conn: Connection, plan: _Plan, tables: Mapping[str, Table], ready: Encoded | None) -> RecordSet:
        """Copy a transaction's new rows into the tables, and return the records that a partial replay replaces."""

        def take(sink: Sink, parts: Iterator[bytes]) -> None:
            if sink.name in tables:
                comparison.copy(conn, tables[sink.name], sink, plan.txid, parts)

        if ready:
            for sink in (each for each in plan.affected if each.name in ready[0]):
                take(sink, iter(ready[0][sink.name]))
            replaced = ready[1]
        else:
            replaced = (None if self._is_erasure else self.reprocess(plan.work, take)) or RecordSet()
        replaced |= plan.work[0].selection.erased if plan.work and plan.work[0].selection else RecordSet()
        if not (self.accept_loss or self._is_erasure):
            removed_columns.check(conn, self.spec, plan.txid, self.periods if plan.is_partial else None, replaced)
        return replaced

    def _cleared(self, conn: Connection, sink: Sink, txid: int, which: comparison.Which) -> dict[str, int]:
        if self._is_erasure or sink.key_columns or sink.name == DEAD_LETTERS:
            return {}
        return comparison.cleared_values(conn, self.spec.name, sink, voted_of(conn, self.spec.name, sink, txid), which)


def _difference(conn: Connection, spec: Pipeline, plan: _Plan, compared: Sequence[SinkDifference]) -> Difference:
    user_code = [each.address for sink in plan.affected for each in sink.destinations if each.user_class]
    user_code += [] if plan.repairs else [f"committer {committer.function}" for committer in spec.committers]
    return Difference(
        plan.txid,
        tuple(compared),
        not_compared=tuple(sink.name for sink in plan.affected if sink.is_direct),
        replaced=_replaced(conn, spec, plan.txid, plan.affected, compared),
        not_inspected=tuple(user_code),
        repairs=plan.repairs,
        totals={each.name: each.parent.name for each in totals_of(spec) if not plan.repairs},
    )


def _selecting(
    conn: Connection, spec: Pipeline, row: Transaction, work: SliceWork, periods: Periods | None, erased: RecordSet
) -> SliceWork:
    selection = selection_of(conn, spec, row, work.token.slice, periods)
    return replace(work, selection=selection and replace(selection, erased=selection.erased | erased))


def _add_carried(conn: Connection, table: Table, rows: Carried) -> None:
    txid = rows.committed.txid
    if (query := rows.in_delta()) is not None:
        query = query.add_columns(literal(txid).label("_txid"))
        conn.execute(insert(table).from_select(query.selected_columns.keys(), query))
    for decoded in rows.in_chunks(conn):
        stored = chunks.combined(rows.sink, decoded.rows, decoded.measures)
        comparison.copy(conn, table, rows.sink, txid, comparison.as_copy_data(rows.sink, stored))


def _replaced(
    conn: Connection, spec: Pipeline, txid: int, sinks: Sequence[Sink], compared: Sequence[SinkDifference]
) -> dict[str, int]:
    # A key that is new to this transaction may already have a row from another.
    rows = {each.sink: each.before + (each.added if each.counts == "keys" else 0) for each in compared}
    for sink in sinks:
        # A destination replaces all rows of a transaction, even if only some have changed.
        if sink.destinations and not sink.key_columns and (committed := voted_of(conn, spec.name, sink, txid)):
            rows[sink.name] = committed.rows
    return {
        destination.address: rows.get(sink.name, 0)
        for sink in sinks
        for destination in sink.destinations
        if sink.key_columns or destination.can_revise
    }


def _eligibility(conn: Connection, spec: Pipeline, periods: Periods | None) -> Eligibility:
    state = read_line(conn, spec.name)
    assert state is not None, "the pipeline has committed transactions"
    return Eligibility(conn, spec, state, periods=periods)


def _check_unchanged(conn: Connection, spec: Pipeline, plans: Sequence[_Plan], periods: Periods | None) -> None:
    """Raise NotRevisable if the deltas were compacted, expired or replaced during the comparison."""
    _eligibility(conn, spec, periods).check_commit(*(plan.txid for plan in plans))
    for plan in plans:
        if newest_applied(conn, spec.name, plan.txid) != plan.applied:
            raise NotRevisable(f"{spec.name}: transaction {plan.txid} {DISTURBED}")
