"""The rules for planning statements over a transaction's rows.

PostgreSQL expects one row for a value that its statistics lack, such as a new txid or the first null in a key. It then
joins with a nested loop, which is quadratic unless its inner side searches an index. Every join therefore has one of
these forms, whose cost does not depend on that estimate:

- Two sets without an index on the join columns, such as a transaction's rows in two tables: `pairs`, or a set
  operation.
- Keys and a table with an index on them: a plain join, in which any condition on the table's txid uses `opaque`.
- The same with another condition that statistics can misjudge, such as IS NULL: `lookup`.

These forms need no privilege and no round trip. The settings below choose an access path for single statements, and
are local to the database transaction, as poolers require. Users' SQL cannot be rewritten, so `protocol.user_plans`
inspects its plan instead.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager
from typing import Any

import sqlalchemy as sa
from sqlalchemy import ColumnElement, Connection, FromClause, Select, func, select

Query = Select[*tuple[Any, ...]]
WORK_BYTES = 64 * 2**20
"""The server memory for each sort and hash table. The default suits many sessions, but commits run one at a time."""
_ZERO = sa.literal_column("0", sa.Integer)


def pairs(left: FromClause, right: FromClause, on: ColumnElement[bool], *, outer: bool = False) -> Query:
    """Select the columns of `left` from an inner or left join that reads each side once. `on` needs an equality."""
    # A full join is never a nested loop. The form of the filter and OFFSET keep PostgreSQL from reducing it to one.
    required = (sa.column("*", is_literal=True, _selectable=side) for side in ([left] if outer else [left, right]))
    return select(left).join_from(left, right, on, full=True).where(func.num_nulls(*required) == _ZERO).offset(_ZERO)


def lookup(keys: FromClause, *searches: Query) -> Query:
    """Run the searches for each row of `keys`, to which they refer, and select their rows. Each needs an index."""
    # OFFSET keeps PostgreSQL from turning this into a join, whose sides it could swap.
    rows = sa.union_all(*(search.correlate(keys) for search in searches)).offset(_ZERO).lateral()
    return select(rows).select_from(keys.join(rows, sa.true()))


def opaque(txid: ColumnElement[int]) -> ColumnElement[int]:
    """Hide a txid column from its statistics and its own index, so that a condition on it cannot drive a join."""
    return txid + _ZERO


def with_estimate(query: Query, rows: int) -> sa.CompoundSelect[*tuple[Any, ...]]:
    """Raise a query's estimated row count by adding a branch that is planned but never runs."""
    numbers = func.generate_series(1, rows).table_valued("n").render_derived()
    padding = select(*(sa.null().label(name) for name in query.selected_columns.keys())).select_from(numbers)
    # Without the sort's startup cost, EXISTS would choose a nested loop in the hope of an early match.
    return padding.where(select(sa.false()).scalar_subquery()).order_by(numbers.c.n).union_all(query)


@contextmanager
def disabled_plans(conn: Connection, *plans: str) -> Generator[None]:
    """Turn off planner methods, such as `seqscan`, within the block, and JIT for the rest of the transaction."""
    # Before PostgreSQL 18, a disabled method that cannot be avoided adds a cost that triggers JIT compilation.
    conn.exec_driver_sql("; ".join(["set local jit = off", *(f"set local enable_{plan} = off" for plan in plans)]))
    yield
    # After an error, the rollback resets the settings.
    conn.exec_driver_sql("; ".join(f"set local enable_{plan} to default" for plan in plans))


def by_index(conn: Connection) -> AbstractContextManager[None]:
    """Make PostgreSQL use the txid index.

    The planner prefers a sequential scan if earlier transactions were large, or if replays have destroyed the
    correlation between txids and physical order that it expects of a BRIN index.
    """
    return disabled_plans(conn, "seqscan")


def in_index_order(conn: Connection) -> AbstractContextManager[None]:
    """Make PostgreSQL read each key's first or last row from an ordered index.

    If the planner underestimates the rows per key, it otherwise reads and sorts all of them.
    """
    return disabled_plans(conn, "sort")


def make_room(conn: Connection) -> None:
    """Let this database transaction sort and hash in memory, and turn off JIT for statements that run once."""
    room = func.greatest(func.pg_size_bytes(func.current_setting("work_mem")), WORK_BYTES)
    conn.execute(select(func.set_config("work_mem", func.concat(room, "B"), True), func.set_config("jit", "off", True)))
