"""The key log for destinations: the keys of each delta that a revision replaced, and those whose rows it changed."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa
from sqlalchemy import Connection, Select, delete, func, insert, literal, select
from sqlalchemy.dialects import postgresql

from ratchet.ledger.schema import destinations, exchanged
from ratchet.ledger.work import Relation


def are_awaited(conn: Connection, pipeline: str) -> frozenset[str]:
    """The sinks of which the ledger knows destinations, also detached ones, which may come back."""
    return frozenset(conn.execute(select(destinations.c.sink).where(destinations.c.pipeline == pipeline)).scalars())


def note(
    conn: Connection,
    pipeline: str,
    table: Relation,
    revision: tuple[int, int],
    keys: Select[*tuple[Any, ...]],
    *,
    changed: bool = False,
) -> int:
    """Log each key once for a (txid, revision), and return the number of keys."""
    of = keys.distinct().subquery("of")
    of_table = map(literal, (pipeline, *table, *revision))
    texts = postgresql.array([sa.cast(column, sa.Text) for column in of.c])
    names = ["pipeline", "schema", "name", "txid", "revision", "key", "changed"]
    statement = insert(exchanged).from_select(names, select(*of_table, texts, sa.true() if changed else sa.null()))
    return conn.execute(statement.execution_options(preserve_rowcount=True)).rowcount


def count_changed(conn: Connection, pipeline: str, table: Relation, revision: tuple[int, int]) -> int:
    """Count the keys that are logged as changed by a (txid, revision)."""
    c = exchanged.c
    same = sa.tuple_(c.pipeline, c.schema, c.name, c.txid, c.revision) == (pipeline, *table, *revision)
    return conn.execute(select(func.count()).where(same, c.changed)).scalar_one()


def forget(conn: Connection, pipeline: str, table: Relation, until: int) -> None:
    """Forget those of transactions up to one: their deltas are not told apart any more, so nobody goes by them."""
    c, (schema, name) = exchanged.c, table
    conn.execute(delete(exchanged).where(c.pipeline == pipeline, c.schema == schema, c.name == name, c.txid <= until))
