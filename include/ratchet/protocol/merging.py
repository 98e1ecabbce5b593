"""Steps shared by commits of transactions and revisions: building each sink's delta, and updating its totals."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import contextmanager
from functools import partial

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError, OperationalError

from ratchet.errors import BadRow, ProducerChanged, Refused, StageMismatch, UnappliedChange
from ratchet.ledger.records import record_erasures
from ratchet.ledger.rows import PipelineState, Transaction
from ratchet.ledger.transactions import read_line
from ratchet.logs import progress_step
from ratchet.protocol import owners
from ratchet.protocol.applied import voted_of
from ratchet.protocol.failures import first_line, refers_to_nothing, sqlstate_of
from ratchet.protocol.offsets.generations import window
from ratchet.protocol.votes import read_votes, rows_of
from ratchet.sinks import stage
from ratchet.sinks.checksum import MODULUS
from ratchet.sinks.dates import DateColumn
from ratchet.sinks.lookup import date_column, sinks_of, totals_of
from ratchet.sinks.port import Applied, Delta, Release, Sink, Taken, Touched
from ratchet.sinks.revisions import exchanged, released
from ratchet.sinks.revisions.measuring import Measurement
from ratchet.sinks.revisions.row_changes import UNCHANGED, RowChanges
from ratchet.sinks.row_counts import counting_writes
from ratchet.sinks.schema import merge_rules, renames
from ratchet.sinks.totals.update import TotalsUpdate, rows_if_damaged
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline

_PROGRAM_LIMIT = "54"
"""The SQLSTATE class of permanent errors such as an oversized index key, which psycopg classifies as operational."""


class Failed(Exception):
    """A transaction that cannot be applied; `__cause__` says why."""

    @property
    def detail(self) -> dict[str, str] | None:
        """What the history stores of a cause that has its own error code."""
        cause = self.__cause__
        kind = {"kind": cause.kind} if isinstance(cause, UnappliedChange) and cause.kind else {}
        return {"code": cause.code, **kind} if isinstance(cause, BadRow | ProducerChanged) else None


def deltas(conn: Connection, spec: Pipeline, state: PipelineState, row: Transaction) -> Iterator[tuple[Sink, Delta]]:
    """Yield a transaction's delta for each sink. Raises Failed if its votes or staged rows do not match the sinks."""
    votes = read_votes(conn, spec.name, row.txid, row.epoch)
    sinks = sinks_of(spec)
    relations = stage.relations(conn, sinks, row)
    names = {sink.name for sink in sinks}
    since, until = window(conn, spec.name, row.txid)
    rules, awaited = merge_rules.of_pipeline(conn, spec), exchanged.sinks_with_destinations(conn, spec.name)
    if any(set(voted) != names for _, _, voted in votes):
        raise Failed from StageMismatch(
            f"{spec.name}: transaction {row.txid} was prepared for different sinks than the spec now declares"
        )
    if missing := sorted(names - relations.keys()):
        raise Failed from StageMismatch(
            f"{spec.name}: transaction {row.txid}, epoch {row.epoch}: the staged rows for {', '.join(missing)} are "
            "missing"
        )
    if stage.is_lost(conn, sinks, row):
        raise Failed from StageMismatch(stage.LOST)
    replaced = owners.replaced_by(conn, row) if row.is_partial else None
    for sink in sinks:
        rows = rows_of(votes, sink.name, relations[sink.name], row.txid)
        release = None
        if row.releases is not None:
            before = voted_of(conn, spec.name, sink, row.txid)
            is_mixed = before and not sink.key_columns and before.has_other_columns(sink.declared)
            positions = released.encode_positions(conn, spec.name, row.txid, row.releases) if is_mixed else None
            release = Release(row.releases, row.records or 0, before, positions)
        is_compared = row.revision > 0 and sink.name != DEAD_LETTERS
        committed = (
            voted_of(conn, spec.name, sink, row.txid) if row.is_partial or (is_compared and not release) else None
        )
        measurement = None
        if is_compared and sink.tables:
            old_rows, old_columns = (committed.rows, committed.all_columns) if committed else (0, ())
            if replaced is not None and sink.revises_in_place:
                old_rows = min(old_rows, len(replaced) * old_rows // max(1, row.records or 0))
            column = _recorded_dates(conn, spec, row, sink)
            measurement = Measurement.start(conn, sink, column, max(rows.count, old_rows), old_columns)
        yield (
            sink,
            Delta(
                pipeline=spec.name,
                topics=state.topics,
                txid=row.txid,
                rows=rows,
                replaces=row.revision > 0,
                since=since,
                until=until,
                private=spec.private,
                renames=len(renames.from_rules(rules.get(sink.table))),
                release=release,
                awaited_as=row.revision if sink.name in awaited else None,
                has_totals=any(each.derived_from == sink.name for each in spec.sinks),
                committed=committed,
                records=row.records,
                measurement=measurement,
                replaced=replaced,
            ),
        )


def _recorded_dates(conn: Connection, spec: Pipeline, row: Transaction, sink: Sink) -> DateColumn | None:
    """Return the column by which a commit measures its changes. A revision stores them in the history."""
    column = None if spec.private else date_column(spec, sink)
    if column and sink.derived_from and column.name not in sink.key_names:
        # Totals measure only their groups' new values, which would miss the dates that the groups had.
        return None
    # The date of an erased row could be a birthday.
    may_be_personal = column and not column.is_event_time and sink.has_positions
    if may_be_personal and record_erasures.outdated(conn, spec.name, row.txid, row.txid):
        return None
    return column if column and column.is_supported(conn) else None


def measured(conn: Connection, row: Transaction, sink: Sink, delta: Delta) -> Applied:
    """Return the record of how a revision has changed a sink. A direct sink has only its checksums to compare."""
    if not sink.is_direct:
        return delta.measurement.result.to_applied() if delta.measurement else {}
    votes = read_votes(conn, row.pipeline, row.txid, row.epoch)
    new = delta.rows.count, sum(vote[sink.name].checksum for _, _, vote in votes) % MODULUS
    old = (delta.committed.rows, delta.committed.checksum) if delta.committed else (0, 0)
    return (UNCHANGED if new == old else RowChanges(changed=True)).to_applied()


@contextmanager
def failing(spec: Pipeline, where: str) -> Generator[None]:
    """Convert errors that a retry cannot fix into Failed. `where` names the sink or constraint in the message."""
    try:
        yield
    except (Refused, StageMismatch) as error:
        raise Failed from error
    except DBAPIError as error:
        sqlstate = sqlstate_of(error)
        if isinstance(error, OperationalError) and not sqlstate.startswith(_PROGRAM_LIMIT):
            raise
        message = f"{where}: {first_line(error, spec)}"
        if refers_to_nothing(error, spec):
            if spec.foreign_keys_within is not None:
                raise
            message += (
                "; if another pipeline loads the referenced row, set foreign_keys_within in the spec to wait for it"
            )
        # For example, a constraint violation or a sum out of range.
        raise Failed from StageMismatch(message)


@contextmanager
def updating_totals(
    conn: Connection,
    spec: Pipeline,
    row: Transaction,
    sink: Sink,
    delta: Delta,
    applied: dict[str, Applied],
    replaced: Touched | Taken | None = None,
) -> Generator[None]:
    """Apply the block's merge of a sink to its totals, and add their results to `applied`."""
    dependents = [totals for totals in totals_of(spec) if totals.derived_from == sink.name]
    revised = replaced if isinstance(replaced, Touched) else None
    intact = None
    if dependents and revised and (state := read_line(conn, spec.name)):
        intact = rows_if_damaged(conn, dependents[0].parent, revised, state.head)
    updates = [TotalsUpdate(conn, totals, delta, revised, number, intact) for number, totals in enumerate(dependents)]
    yield
    for totals, update in zip(dependents, updates, strict=True):
        # Read from the ledger, which can have destinations that this process's spec lacks.
        log = totals.name in exchanged.sinks_with_destinations(conn, spec.name)
        with progress_step(f"updating totals {totals.name!r}"), failing(spec, totals.name):
            column = _recorded_dates(conn, spec, row, totals)
            merge = partial(update.apply, row.revision, log=log, column=column)
            applied[totals.name] = counting_writes(conn, totals, merge)
        if log and (renamed := renames.load(conn, spec.name, totals)):
            applied[totals.name]["renames"] = len(renamed)


def check_constraints(conn: Connection, spec: Pipeline) -> None:
    """Check deferred constraints now, and raise Failed on a violation.

    At COMMIT, a violation would roll back the whole group of transactions without showing which one caused it.
    """
    with progress_step("checking deferred constraints"), failing(spec, "a deferred constraint"):
        conn.exec_driver_sql("set constraints all immediate; set constraints all deferred")
