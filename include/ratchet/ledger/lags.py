"""Which destinations may lag, so that commits continue without them.

A lake rewrites its files for each change of a keyed sink. The wait after such a delivery is in proportion to its
duration, which limits deliveries to a small part of the time for a table of any size.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta

from sqlalchemy import ColumnElement, Connection, exists, func, select, update

from ratchet.ledger.database.name_lists import is_one_of
from ratchet.ledger.rows import DestinationRow
from ratchet.ledger.schema import destinations, period_events, periods, record_erasures

FACTOR = 20
LONGEST = timedelta(minutes=15)
_C = destinations.c
_IS_ERASING = exists().where(record_erasures.c.pipeline == _C.pipeline, record_erasures.c.completed_at.is_(None))
_IS_UNANNOUNCED = exists().where(
    period_events.c.pipeline == periods.c.pipeline, period_events.c.id > periods.c.announced
)
_IS_CLOSING = exists().where(periods.c.pipeline == _C.pipeline, periods.c.after_txid.is_not(None) | _IS_UNANNOUNCED)
_MAY_LAG = (
    # The upper bound ends a wait if the server's clock is set back.
    _C.lags_until.between(func.clock_timestamp(), func.clock_timestamp() + LONGEST)
    & _C.detached_at.is_(None)
    & ~_IS_ERASING
    & ~_IS_CLOSING
)
"""Nothing lags during an erasure or the closing or restating of periods, which wait until all is delivered."""


def current(conn: Connection, rows: Sequence[DestinationRow]) -> dict[tuple[str, str], datetime]:
    """Return the end of the wait, by pipeline and address, for those of these destinations that may lag now."""
    if not (names := {row.pipeline for row in rows if row.lags_until}):
        return {}
    query = select(_C.pipeline, _C.destination, _C.lags_until).where(is_one_of(_C.pipeline, names), _MAY_LAG)
    return {(pipeline, address): until for pipeline, address, until in conn.execute(query)}


def excluding(conn: Connection, rows: Sequence[DestinationRow]) -> list[DestinationRow]:
    """Select the destinations that may not lag now."""
    lagging = current(conn, rows)
    return [row for row in rows if (row.pipeline, row.destination) not in lagging]


def is_on_schedule(conn: Connection, row: DestinationRow) -> bool:
    """Return whether a destination's wait lasts, or has ended so recently that no delivery is overdue."""
    if row.lags_until is None or row.refusal:
        return False
    return conn.execute(select(func.clock_timestamp() - LONGEST < row.lags_until)).scalar_one()


def start(conn: Connection, row: DestinationRow, delivery: timedelta) -> None:
    """Let a destination lag after a delivery of this duration."""
    until = func.clock_timestamp() + min(FACTOR * delivery, LONGEST)
    conn.execute(update(destinations).where(*_is(row)).values(lags_until=until))


def end(conn: Connection, row: DestinationRow) -> None:
    """Make commits wait for a destination again."""
    now = func.clock_timestamp()
    conn.execute(update(destinations).where(*_is(row), _C.lags_until > now).values(lags_until=now))


def _is(row: DestinationRow) -> tuple[ColumnElement[bool], ...]:
    return _C.pipeline == row.pipeline, _C.destination == row.destination
