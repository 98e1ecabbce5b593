"""A fast 64-bit hash for comparing two versions of a table's rows within one commit.

It is never stored, so unlike `fingerprints` it can depend on the table's types and on the session, and need not
serialize each row. It avoids the weaknesses of PostgreSQL's record hash that are listed there.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import sqlalchemy as sa
from sqlalchemy import ColumnElement, Connection

_TERMS = {
    # The value is the seed, because hashint8extended folds its input into 32 bits.
    **dict.fromkeys(("int2", "int4", "int8"), "hashint4extended({seed}, {value})"),
    **dict.fromkeys(("float4", "float8"), "hashfloat8extended({value}, {seed})"),
    "timestamptz": "timestamp_hash_extended(timezone(interval '0', {value}), {seed})",
    "date": "timestamp_hash_extended({value}::timestamp, {seed})",
    "uuid": "uuid_hash_extended({value}, {seed})",
    "bytea": "hash_array_extended(array[{value}], {seed})",
    "bool": "hashint4extended({value}::int, {seed})",
    "numeric": "hashint4extended(({value} < 0)::int, hash_numeric_extended({value}, {seed}))",
}
_AS_TEXT = 'hashtextextended({value}::text collate "C", {seed})'


def row_digest(conn: Connection, types: Mapping[str, str]) -> ColumnElement[Any]:
    """Hash the enclosing query's columns, which are given with the names of their PostgreSQL types."""
    quote = conn.dialect.identifier_preparer.quote
    terms = (
        # A float zero hashes to its seed, so no few seeds may cancel each other.
        _TERMS.get(kind, _AS_TEXT).format(value=quote(name).replace("%%", "%"), seed=pow(48_271, number, 2**31 - 1))
        for number, (name, kind) in enumerate(types.items(), 2)
    )
    # Plain SQL, because SQLAlchemy would recurse once for each column.
    combined = " # ".join(f"coalesce({term}, 0)" for term in terms)
    return sa.literal_column(f"hashint4extended(0, {combined})", sa.BigInteger)
