"""Row ids, which name one version of a row without containing its values.

An id is `TXID-IDENTITY-VERSION`. The identity is a digest of the key, or of the position if there is no key. The
version is a digest of the values. A deletion has txid 0. The ledger stores ids, so their definition must not change.
Digests use PostgreSQL's binary output, which depends on no session setting except the client encoding.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from psycopg import sql

from ratchet.sinks.types import POSITION
from ratchet.spec.columns import Column


def txid_of(row_id: str) -> int:
    """Return the row's transaction, or 0 for a deletion."""
    return int(row_id.partition("-")[0])


def identity_of(row_id: str) -> str:
    return row_id.split("-")[1]


def expression(key: Sequence[Column], fields: Sequence[Column]) -> sql.Composed:
    """Build the SQL expression for a row's id. Nulls are omitted, so adding a column changes no id."""
    value = sql.SQL("case when {0} is not null then {1} || ':' || encode(sha256(record_send(row({0}))), 'hex') end")
    values = [value.format(sql.Identifier(name), name) for name in sorted(column.name for column in fields)]
    version = sql.SQL("convert_to(array_to_string(array[{}]::text[], ','), 'UTF8')").format(sql.SQL(", ").join(values))
    return sql.SQL("concat_ws('-', coalesce(_txid, 0), {}, {})").format(identity(key), _digest(version, 12))


def any_version(ids: Collection[str], key: Sequence[Column]) -> sql.Composed:
    """Build the condition that a row has the transaction and identity of one of the ids."""
    return sql.SQL(
        "case when coalesce(_txid, 0) = any({}::bigint[]) "
        "then concat_ws('-', coalesce(_txid, 0), {}) = any({}::text[]) else false end"
    ).format(sorted({*map(txid_of, ids)}), identity(key), [each.rpartition("-")[0] for each in ids])


def among(ids: Collection[str], key: Sequence[Column], fields: Sequence[Column]) -> sql.Composed:
    """Build the condition that a row has one of the ids. It hashes the values of candidate rows only."""
    condition = sql.SQL("case when {} then {} = any({}::text[]) else false end")
    return condition.format(any_version(ids, key), expression(key, fields), list(ids))


def identity(key: Sequence[Column]) -> sql.Composed:
    """Build the SQL expression for the identity part of an id."""
    names = sql.SQL(", ").join(sql.Identifier(column.name) for column in key or POSITION)
    return _digest(sql.SQL("record_send(row({}))").format(names), 12)


def _digest(data: sql.Composable, digits: int) -> sql.Composed:
    return sql.SQL("left(encode(sha256({}), 'hex'), {})").format(data, digits)
