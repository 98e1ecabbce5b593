"""Lets a Backfill replay kept records while Kafka cannot supply the records that are not loaded yet."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime

from sqlalchemy import Connection, select

from ratchet.errors import GONE, RatchetError, RecordsLost, TombstonesLost
from ratchet.ledger import kept
from ratchet.ledger.period import END_OF_TIME, Period
from ratchet.ledger.requests import Request
from ratchet.ledger.rows import Line, Transaction
from ratchet.ledger.schema import slices, transactions
from ratchet.ledger.states import State
from ratchet.ledger.transactions import is_in, read_line
from ratchet.ledger.work import clause
from ratchet.protocol import halts, offline, tombstones
from ratchet.protocol.halt_report import why_halted
from ratchet.protocol.offsets import topics
from ratchet.protocol.plan import check_readable, course_of, read_ranges
from ratchet.protocol.time_ranges import overlapping
from ratchet.source.offsets import TopicOffsets
from ratchet.spec.pipeline import Pipeline

_WARNING = "WARNING: Kafka was not checked for unloaded records of these dates, and none were loaded"
_LOSS_CODES = frozenset(error.code for error in (*GONE, TombstonesLost))


def is_optional(conn: Connection, spec: Pipeline, period: Period) -> bool:
    """Return whether the kept records reach the period. A Backfill of later dates has nothing to do but load."""
    if next(kept.manifests(conn, spec.name), None) is None or (line := read_line(conn, spec.name)) is None:
        return False
    later = overlapping(conn, spec, line, Period(period.start, max(period.end, END_OF_TIME)))
    return bool(offline.kept_among(conn, spec.name, later.committed))


def check_loadable(conn: Connection, spec: Pipeline, line: Line, offsets: TopicOffsets) -> None:
    """Raise RecordsLost or TopicChanged if nothing can be loaded until an operator accepts a loss.

    `line` must have been read before `offsets` were requested.
    """
    current = read_line(conn, spec.name)
    if current is None or (current.last_txid, current.source) != (line.last_txid, line.source):
        # Another run has just planned, and beside its offsets these would look like a truncated log.
        return
    topics.check(spec, line.topics, offsets.topics)
    if (halt := halts.halt(conn, spec.name)) and halts.halt_at(conn, halt).code in _LOSS_CODES:
        raise RecordsLost(why_halted(halt))
    course, t = course_of(conn, line), transactions.c
    check_readable(spec.name, course.next if course.is_at_end else course, offsets)
    unread = select(transactions).where(t.pipeline == spec.name, t.revision == 0, is_in(State.OPEN, State.ABORTED))
    for row in Transaction.all(conn.execute(unread.order_by(t.txid))):
        _check_unread(conn, spec, line, row, offsets)
    if spec.source.compacted:
        observation = tombstones.observation_of(datetime.now(UTC), offsets)
        if why := tombstones.missing(conn, line, observation, course):
            raise TombstonesLost(why)


def _check_unread(conn: Connection, spec: Pipeline, line: Line, row: Transaction, offsets: TopicOffsets) -> None:
    if overdue := tombstones.overdue(conn, spec, row):
        raise overdue
    s = slices.c
    query = select(s.ranges).where(s.pipeline == spec.name, s.txid == row.txid, s.epoch == row.epoch)
    for stored in conn.scalars(query if row.state == State.ABORTED else query.where(s.voted_at.is_(None))):
        if any(
            len(r) and r.from_offset < offsets.beginning.get(r.partition, 0) for r in read_ranges(line.topics, stored)
        ):
            raise RecordsLost(f"retention has deleted records of {row}, which is not committed")


def skip(spec: Pipeline, request: Request, error: RatchetError) -> Request:
    """Return the request without its load, and with a warning that gives the reason."""
    cause = clause(error).removeprefix(f"{spec.name}: ")
    return replace(request, unplanned=None, notes=[f"{_WARNING}: {cause} ({error.code}).", *request.notes])


def is_skipped(request: Request) -> bool:
    return any(note.startswith(_WARNING) for note in request.notes)
