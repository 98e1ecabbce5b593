"""Reads a large step in groups of consecutive offsets, which costs PostgreSQL half as much as sorting its rows.

The table's order is not the order of positions, because writers run concurrently and alternate between partitions.
PostgreSQL therefore collects each group in a hash table and sorts only the groups.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import psycopg
from psycopg import sql

from ratchet.spec.columns import Column
from ratchet.spec.types import Binary, String, is_scalar

MIN_ROWS = 20_000
"""Fewer rows are sorted, which saves a query."""
AT_A_TIME = 4
"""The number of groups in one fetch."""
_SETTINGS = (
    "set local enable_seqscan = off; set local enable_sort = off; set local jit = off; "
    "set local work_mem = '128MB'; set local hash_mem_multiplier = 1"
)
"""The planner expects one group per row, so it would sort the rows and compile the query."""
_GROUP_BYTES = 1 << 20
_STEP_BYTES = 256 << 20
"""PostgreSQL cannot move a growing group to disk, and may hold all groups at once."""
_MIN_OFFSETS = 64
_CELL_BYTES = 12
"""The typical text size of a value of fixed width. The largest is less than four times that."""


def offsets_per_group(
    conn: psycopg.Connection[Any], rows: sql.Composable, columns: Sequence[Column], row_count: int
) -> int | None:
    """Return how many offsets fit into a group, or None if the rows must be sorted. `rows` follows FROM.

    This also sets up the planner for the rest of the database transaction.
    """
    # The size of an array or document is unknown until it is rendered.
    if row_count < MIN_ROWS or not all(is_scalar(column.type) for column in columns):
        return None
    conn.execute(_SETTINGS)
    lengths = [
        sql.SQL("coalesce(octet_length({}), 0)").format(sql.Identifier(column.name))
        for column in columns
        if isinstance(column.type, String | Binary)
    ]
    query = sql.SQL("select max({0}), sum({0}), (max(_n) + 1::bigint) * (max(_source) - min(_source) + 1) from {1}")
    result = conn.execute(query.format(sql.SQL(" + ").join(lengths or [sql.Literal(0)]), rows)).fetchone()
    if result is None or result[0] is None:
        return None
    longest, total, rows_per_offset = result
    fixed = _CELL_BYTES * len(columns)
    offsets = _GROUP_BYTES // (rows_per_offset * (fixed + longest))
    return offsets if offsets >= _MIN_OFFSETS and fixed * row_count + total <= _STEP_BYTES else None


def query(text: sql.Composable, rows: sql.Composable, offsets: int) -> sql.Composed:
    """Build the query for each group's concatenated UTF-8 text and its number of rows, in the order of positions."""
    # Without the cast, one sort of the rows could serve both clauses, and the planner would choose it.
    return sql.SQL(
        "select convert_to(string_agg({0}, ''), 'UTF8'), count(*) from {1} "
        "group by _partition, _offset / {2} order by _partition::bigint, _offset / {2}"
    ).format(text, rows, offsets)
