"""Which destinations may lag, so that commits continue without them.

A lake rewrites its files for each change of a keyed sink. The wait after such a delivery is in proportion to its
duration, which limits deliveries to a small part of the time for a table of any size.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta

from sqlalchemy import Connection, exists, func, select, update

from ratchet.ledger.database.name_lists import is_one_of
from ratchet.ledger.rows import DestinationRow
from ratchet.ledger.schema import destinations, record_erasures

FACTOR = 20
LONGEST = timedelta(minutes=15)
_C = destinations.c
MAY_LAG = func.coalesce(
    # The upper bound ends a wait if the server's clock is set back.
    _C.lags_until.between(func.clock_timestamp(), func.clock_timestamp() + LONGEST)
    & _C.detached_at.is_(None)
    & ~exists().where(record_erasures.c.pipeline == _C.pipeline, record_erasures.c.completed_at.is_(None)),
    False,
)
"""The condition on `destinations`. Nothing lags during an erasure, which is complete only once all is delivered."""


def current(conn: Connection, rows: Sequence[DestinationRow]) -> dict[tuple[str, str], datetime]:
    """Return the end of the wait, by pipeline and address, for those of these destinations that may lag now."""
    if not (names := {row.pipeline for row in rows if row.lags_until}):
        return {}
    query = select(_C.pipeline, _C.destination, _C.lags_until).where(is_one_of(_C.pipeline, names), MAY_LAG)
    return {(pipeline, address): until for pipeline, address, until in conn.execute(query)}


def excluding(conn: Connection, rows: Sequence[DestinationRow]) -> list[DestinationRow]:
    """Select the destinations that may not lag now."""
    lagging = current(conn, rows)
    return [row for row in rows if (row.pipeline, row.destination) not in lagging]


def start(conn: Connection, row: DestinationRow, delivery: timedelta) -> None:
    """Let a destination lag after a delivery of this duration."""
    until = func.clock_timestamp() + min(FACTOR * delivery, LONGEST)
    same = _C.pipeline == row.pipeline, _C.destination == row.destination
    conn.execute(update(destinations).where(*same).values(lags_until=until))


def end(conn: Connection, pipeline: str, address: str | None = None) -> None:
    """Make commits wait again for one destination, or for all of a pipeline."""
    statement = update(destinations).where(_C.pipeline == pipeline, _C.lags_until > func.clock_timestamp())
    statement = statement if address is None else statement.where(_C.destination == address)
    conn.execute(statement.values(lags_until=func.clock_timestamp()))
