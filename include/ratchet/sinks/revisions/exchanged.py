"""The key log for destinations: the keys of each delta that a revision replaced, and those whose rows it changed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import sqlalchemy as sa
from sqlalchemy import Connection, Select, delete, func, insert, literal, select
from sqlalchemy.dialects import postgresql

from ratchet.ledger.requests import among
from ratchet.ledger.schema import exchanged
from ratchet.ledger.steps import destinations_of
from ratchet.ledger.work import Relation


def sinks_with_destinations(conn: Connection, pipeline: str) -> frozenset[str]:
    """Return the sinks that have a registered destination, even a detached one, which may be attached again."""
    return frozenset(each.sink for each in destinations_of(conn, pipeline))


def note(
    conn: Connection,
    pipeline: str,
    table: Relation,
    revision: tuple[int | None, int],
    keys: Select[*tuple[Any, ...]],
    *,
    changed: bool = False,
) -> int:
    """Log each key once for a (txid, revision), and return the number of keys.

    Without a txid, each key has its own in the column `_txid`.
    """
    distinct_keys = keys.distinct().subquery("of")
    txid = distinct_keys.c._txid if revision[0] is None else literal(revision[0])
    constants = *map(literal, (pipeline, *table)), txid, literal(revision[1])
    texts = postgresql.array([sa.cast(column, sa.Text) for column in distinct_keys.c if column is not txid])
    names = ["pipeline", "schema", "name", "txid", "revision", "key", "changed"]
    statement = insert(exchanged).from_select(names, select(*constants, texts, sa.true() if changed else sa.null()))
    return conn.execute(statement.execution_options(preserve_rowcount=True)).rowcount


def count_changed(conn: Connection, pipeline: str, table: Relation, revision: tuple[int, int]) -> int:
    """Count the keys that are logged as changed by a (txid, revision)."""
    c = exchanged.c
    same = sa.tuple_(c.pipeline, c.schema, c.name, c.txid, c.revision) == (pipeline, *table, *revision)
    return conn.execute(select(func.count()).where(same, c.changed)).scalar_one()


def forget(conn: Connection, pipeline: str, table: Relation, until: int) -> None:
    """Delete the keys logged up to txid `until`. They are no longer needed once those deltas are compacted."""
    c, (schema, name) = exchanged.c, table
    # An erasure by key has a negative revision, and clears its own entries after their delivery.
    is_old = c.txid <= until, c.revision >= 0
    conn.execute(delete(exchanged).where(c.pipeline == pipeline, c.schema == schema, c.name == name, *is_old))


def forget_txids(conn: Connection, pipeline: str, txids: Sequence[int]) -> None:
    """Delete the keys that any sink has logged for these transactions."""
    conn.execute(delete(exchanged).where(exchanged.c.pipeline == pipeline, among(exchanged.c.txid, txids)))
