"""Records the count and checksum of each transaction's erased rows in the ledger."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from sqlalchemy import Connection, Select, Text, bindparam, cast, func, insert, select
from sqlalchemy.dialects.postgresql import array

from ratchet.ledger import row_chunks
from ratchet.ledger.records import record_erasures
from ratchet.ledger.schema import erasures, exchanged
from ratchet.ledger.work import Relation
from ratchet.values.txids import Txids

Sum = tuple[int, int]
"""A row count and the sum of the rows' hashes."""
_AFFECTED = (
    select(erasures.c.txid)
    .where(erasures.c.pipeline == bindparam("pipeline"), erasures.c.txid.between(bindparam("first"), bindparam("last")))
    .distinct()
)


def sums_by_txid(conn: Connection, pipeline: str, table: Relation, first: int, last: int) -> dict[int, Sum]:
    """Return the count and checksum of a table's erased rows, for each affected txid in a range."""
    c = erasures.c
    schema, name = table
    conditions = (c.pipeline == pipeline, c.schema == schema, c.name == name, c.txid.between(first, last))
    query = select(c.txid, func.sum(c.rows), func.sum(c.checksum)).where(*conditions).group_by(c.txid)
    return {txid: (int(rows), int(checksum)) for txid, rows, checksum in conn.execute(query)}


def fingerprint_losses(
    conn: Connection, pipeline: str, table: Relation, revisions: Mapping[int, int]
) -> dict[int, int]:
    """Return by how much erasures have lowered the fingerprints of a keyed sink's deltas, given their revisions."""
    span = min(revisions), max(revisions)
    losses = {txid: checksum for txid, (_, checksum) in sums_by_txid(conn, pipeline, table, *span).items()}
    for txid, revision, difference in record_erasures.masked(conn, pipeline, ".".join(table), *span):
        if revisions.get(txid) == revision:
            losses[txid] = losses.get(txid, 0) + difference
    return losses


def forget_key(conn: Connection, pipeline: str, table: Relation, key: Select[*tuple[Any, ...]]) -> None:
    """Delete the entries that revisions have made for a key in the key log."""
    c, (schema, name) = exchanged.c, table
    is_key = c.key == array([cast(column, Text) for column in key.selected_columns])
    conn.execute(
        exchanged.delete().where(c.pipeline == pipeline, c.schema == schema, c.name == name, c.revision >= 0, is_key)
    )


def forget_erased_keys(conn: Connection, pipeline: str) -> None:
    """Delete the entries that erasures by key have made in the key log."""
    conn.execute(exchanged.delete().where(exchanged.c.pipeline == pipeline, exchanged.c.revision < 0))


def affected_txids(conn: Connection, pipeline: str, first: int, last: int) -> set[int]:
    """Return the txids in a range that have erased rows in any sink, even one that the spec no longer declares."""
    return set(conn.scalars(_AFFECTED, {"pipeline": pipeline, "first": first, "last": last}))


def record(conn: Connection, pipeline: str, table: Relation, erased: Mapping[int, Sum], who: str, reason: str) -> None:
    """Record an erasure. Call this in the database transaction that deletes the rows."""
    schema, name = table
    row = {"pipeline": pipeline, "schema": schema, "name": name, "who": who, "reason": reason}
    rows = [{**row, "txid": txid, "rows": sums[0], "checksum": sums[1]} for txid, sums in sorted(erased.items())]
    if rows:
        conn.execute(insert(erasures), rows)
    for first, last in Txids.of(erased).ranges:
        row_chunks.discard(conn, pipeline, first, last)
