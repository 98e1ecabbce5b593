"""Records in the ledger up to which transaction a sink's rows have expired."""

from __future__ import annotations

from collections.abc import Iterable

from sqlalchemy import Connection, bindparam, func, insert, select, tuple_, update

from ratchet.ledger.schema import expired
from ratchet.ledger.work import Relation

_IN_ANY_SINK = select(func.max(expired.c.until_txid)).where(expired.c.pipeline == bindparam("pipeline"))


def last_expired_txid(conn: Connection, pipeline: str, tables: Iterable[Relation]) -> int:
    """Return the last txid that has expired from any of these tables, or 0."""
    c = expired.c
    conditions = (c.pipeline == pipeline, tuple_(c.schema, c.name).in_(list(tables)))
    return conn.execute(select(func.coalesce(func.max(c.until_txid), 0)).where(*conditions)).scalar_one()


def in_any_sink(conn: Connection, pipeline: str) -> int:
    """Return the last txid that has expired from any sink, even one that the spec no longer declares, or 0."""
    return conn.execute(_IN_ANY_SINK, {"pipeline": pipeline}).scalar_one() or 0


def record(conn: Connection, pipeline: str, table: Relation, after: int, until_txid: int, rows: int) -> None:
    """Record an expiry, in the database transaction that deletes the rows. Consecutive ones of a day share an entry."""
    c, (schema, name) = expired.c, table
    identity = {"pipeline": pipeline, "schema": schema, "name": name}
    today = c.at >= func.date_trunc("day", func.clock_timestamp(), "UTC")
    last = update(expired).where(*(c[key] == value for key, value in identity.items()), c.until_txid == after, today)
    changes = {"until_txid": until_txid, "rows": c.rows + rows, "at": func.clock_timestamp()}
    if not conn.execute(last.values(changes)).rowcount:
        conn.execute(insert(expired).values(**identity, until_txid=until_txid, rows=rows))
