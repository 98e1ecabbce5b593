"""Writes a large delta into a keyed sink's table with MERGE, or with a plain INSERT if the table is empty.

INSERT ... ON CONFLICT searches the index for every row, and logs an extra WAL record to confirm a new row or to lock an
existing one. That protects against concurrent writers, which the pipeline lock already excludes.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from sqlalchemy import (
    ClauseElement,
    ColumnCollection,
    ColumnElement,
    Connection,
    Executable,
    Subquery,
    Table,
    and_,
    func,
    insert,
    select,
    text,
    true,
)
from sqlalchemy.dialects import postgresql
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.compiler import compiles
from sqlalchemy.sql.compiler import SQLCompiler

from ratchet.sinks.keys import has_null
from ratchet.sinks.planning import disabled_plans

MIN_ROWS = 20_000
"""A smaller delta is not worth the additional statements and the second connection."""
_SCAN_RATIO = 2
"""A table with at most this many rows per delta row is scanned in key order instead of searched for each key."""

_IS_SUPPORTED = text("""
    select not (relhastriggers or relhasrules or relrowsecurity or relhassubclass) and not exists (
        select from pg_attribute t join pg_attribute d using (attname)
        where t.attrelid = c.oid and d.attrelid = cast(:delta as regclass) and not t.attisdropped
        and ((t.atttypid, t.atttypmod) <> (d.atttypid, d.atttypmod)
            or t.attcollation not in (d.attcollation, cast('pg_catalog."default"' as regcollation)))
    )
    from pg_class c where c.oid = cast(:table as regclass)
""")


@dataclass(frozen=True)
class Update:
    """The new values of an existing row, and the condition for writing them. Without values, the row stays."""

    values: Mapping[str, ColumnElement[Any]]
    where: ColumnElement[bool] | None = None


def is_supported(conn: Connection, table: Table, delta: Table) -> bool:
    """Return whether MERGE is equivalent to INSERT ... ON CONFLICT on this table.

    The latter compares a row only after insert triggers and the conversion to the table's types and collations. The
    database's own collation is harmless, because only columns that no merge compares can have it.
    """
    quote = conn.dialect.identifier_preparer.format_table
    return conn.execute(_IS_SUPPORTED, {"table": quote(table), "delta": quote(delta)}).scalar_one()


def write(conn: Connection, table: Table, keys: Sequence[str], rows: Subquery, update: Update, size: int) -> int:
    """Insert or update rows, and return the number written.

    Args:
        conn: The commit's connection.
        table: The sink's table.
        keys: The columns of its unique index.
        rows: One row per key with the table's columns. No key may contain a null.
        update: The change to an existing row.
        size: An upper bound for the number of rows.
    """
    options = {"preserve_rowcount": True}
    if not _has_more_rows(conn, table, 0):
        return conn.execute(insert(table).from_select(rows.c.keys(), select(rows)), execution_options=options).rowcount
    # The planner has no statistics for a new txid, so it cannot choose the join method.
    other_join = "nestloop" if is_worth_scanning(conn, table, size) else "mergejoin"
    with disabled_plans(conn, "seqscan", "hashjoin", other_join):
        return conn.execute(_Merge(table, keys, rows, update), execution_options=options).rowcount


def overwrite(conn: Connection, table: Table, keys: list[str], rows: Subquery, size: int, *, is_plain: bool) -> None:
    """Insert or replace `size` rows with distinct keys.

    `is_plain` is the result of `is_supported`. Only then are unchanged rows skipped, because a trigger may need them.
    """
    values = [column.name for column in table.c if column.name not in keys]

    def update_to(new: ColumnCollection[str, Any]) -> Update:
        # Equality would miss some changes, such as 1.0 to 1.00 in JSON, or the sign of a zero.
        differs = func.record_image_ne(*(func.row(*(row[name] for name in values)) for row in (table.c, new)))
        return Update({name: new[name] for name in values}, differs if is_plain else None)

    remaining = select(rows)
    if is_plain and size >= MIN_ROWS:
        # Another session can insert a key meanwhile. Any other violation recurs in the statement below.
        with suppress(IntegrityError), conn.begin_nested():
            matchable = select(rows).where(~has_null(rows, keys)).subquery("matchable rows")
            write(conn, table, keys, matchable, update_to(matchable.c), size)
            remaining = remaining.where(has_null(rows, keys))
    statement = postgresql.insert(table).from_select(rows.c.keys(), remaining)
    update = update_to(statement.excluded)
    conn.execute(statement.on_conflict_do_update(index_elements=keys, set_=update.values, where=update.where))


def is_worth_scanning(conn: Connection, table: Table, keys: int) -> bool:
    """Return whether reading the whole table is cheaper than searching its index for this number of keys."""
    return not _has_more_rows(conn, table, _SCAN_RATIO * keys)


def _has_more_rows(conn: Connection, table: Table, count: int) -> bool:
    return conn.execute(select(true()).select_from(table).offset(count).limit(1)).first() is not None


class _Merge(Executable, ClauseElement):
    """A MERGE statement, which SQLAlchemy lacks."""

    inherit_cache = False

    def __init__(self, table: Table, keys: Sequence[str], rows: Subquery, update: Update):
        self.table, self.keys, self.rows, self.update = table, keys, rows, update


@compiles(_Merge)
def _compile_merge(merge: _Merge, compiler: SQLCompiler, **_: object) -> str:
    table, rows, update = merge.table, merge.rows, merge.update
    render, quote = compiler.process, compiler.preparer.quote
    same_key = and_(*(table.c[key] == rows.c[key] for key in merge.keys))
    statement = f"MERGE INTO {render(table, asfrom=True)} USING {render(rows, asfrom=True)} ON {render(same_key)}"
    if update.values:
        condition = render(true() if update.where is None else update.where)
        assignments = ", ".join(f"{quote(name)} = {render(value)}" for name, value in update.values.items())
        statement += f" WHEN MATCHED AND ({condition}) THEN UPDATE SET {assignments}"
    names, values = ", ".join(map(quote, rows.c.keys())), ", ".join(map(render, rows.c))
    return f"{statement} WHEN NOT MATCHED THEN INSERT ({names}) VALUES ({values})"  # noqa: S608
