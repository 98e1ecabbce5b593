"""Plain inserts for keys that sort above every key of a sink's table, as in a first load or with ascending ids.

INSERT ... ON CONFLICT searches the index twice for a new key and logs an extra WAL record, which doubles its cost.
A key above the table's greatest cannot conflict, and one index lookup finds that bound for the whole transaction.
"""

from __future__ import annotations

from collections.abc import Sequence

from sqlalchemy import CTE, Connection, Select, Table, and_, func, insert, inspect, select, tuple_
from sqlalchemy.exc import IntegrityError

MIN_ROWS = 10_000
"""A smaller delta is not worth the savepoint and the catalog queries."""
_UNIQUE_VIOLATION = "23505"


def has_ordered_index(conn: Connection, table: Table, keys: Sequence[str]) -> bool:
    """Return whether a unique constraint lists the keys in this order. Otherwise the greatest key costs a full scan."""
    inspector = inspect(conn)
    constraints = [unique["column_names"] for unique in inspector.get_unique_constraints(table.name, table.schema)]
    constraints.append(inspector.get_pk_constraint(table.name, table.schema)["constrained_columns"])
    return list(keys) in constraints


def split(merged: CTE, rows: Select, table: Table, keys: Sequence[str]) -> tuple[CTE, CTE]:
    """Return the part of `merged` whose keys the table may have, and a statement that inserts the other keys.

    Args:
        merged: A delta with one row per key.
        rows: A query of `merged` with the table's columns, which selects the rows to insert for new keys.
        table: The sink's table.
        keys: The columns of its unique index, in order.
    """
    columns = [table.c[key] for key in keys]
    # Nulls sort last in the index, and no key compares as greater than one that starts with a null.
    last = select(*columns).where(columns[0].is_not(None)).order_by(*(column.desc() for column in columns)).limit(1)
    # Materialized, because a second lookup would have to skip all the rows that this statement has inserted.
    greatest = last.cte("greatest_key").prefix_with("MATERIALIZED")
    is_above = tuple_(*(merged.c[key] for key in keys)) > select(greatest).scalar_subquery()
    is_first = and_(merged.c[keys[0]].is_not(None), ~select(greatest).exists())
    is_new = func.coalesce(is_above, is_first)
    remaining = select(merged).where(~is_new).cte("remaining").prefix_with("NOT MATERIALIZED")
    inserted = insert(table).from_select(table.columns.keys(), rows.where(is_new))
    return remaining, inserted.returning(table.c._txid).cte("inserted")


def is_conflict(error: IntegrityError) -> bool:
    """Return whether a unique index rejected a row."""
    return getattr(error.orig, "sqlstate", None) == _UNIQUE_VIOLATION
