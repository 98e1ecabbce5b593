"""Counts the rows that the plan nodes of every statement process.

Table statistics miss loops over CTEs and materialized rows, and the embedded server lacks auto_explain. Each statement
therefore runs twice: first under EXPLAIN ANALYZE, in a savepoint that is rolled back.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import psycopg
import pytest
from psycopg import sql

_QUERY = re.compile(r"[\s(]*(select|with|insert|update|delete|merge|declare)\b", re.IGNORECASE)
_COPY = re.compile(r"copy \((.*)\) to stdout", re.IGNORECASE | re.DOTALL)
_IGNORED = re.compile(r"\bpg_(?!temp)|;")
"""Catalog queries, session locks that a rollback would keep, and lists of statements."""
_BOOKKEEPING = re.compile(r"(?!.*(ratchet_|public|exchanged)).*\bratchet\.", re.DOTALL)
"""Statements on ledger tables that have no row per record."""


def rows_processed(node: dict[str, Any]) -> int:
    """Sum the rows that a plan's nodes return or discard, over all loops."""
    per_loop = node["Actual Rows"] + sum(rows for name, rows in node.items() if name.startswith("Rows Removed"))
    return round(per_loop * node["Actual Loops"]) + sum(map(rows_processed, node.get("Plans", ())))


@contextmanager
def counting_rows() -> Iterator[Counter[str]]:
    """Yield the rows processed by statement, on all connections of this process."""
    counts, execute = Counter[str](), psycopg.Cursor.execute

    def explain(conn: psycopg.Connection, query: Any, parameters: Any) -> None:
        text = query.as_string(conn) if isinstance(query, sql.Composable) else query
        text = text.decode() if isinstance(text, bytes) else text
        text = copy[1] if (copy := _COPY.match(text)) else text
        if conn.autocommit or not _QUERY.match(text) or _IGNORED.search(text) or _BOOKKEEPING.match(text):
            return
        with psycopg.Cursor(conn) as cursor:
            execute(cursor, "savepoint counting")
            execute(cursor, f"explain (analyze, timing off, format json) {text}", parameters)
            counts[text] += rows_processed(cursor.fetchone()[0][0]["Plan"])
            execute(cursor, "rollback to counting")
            execute(cursor, "release counting")

    def counted(method):
        def call(cursor, query, params=None, **options):
            explain(cursor.connection, query, params)
            return method(cursor, query, params, **options)

        return call

    with pytest.MonkeyPatch.context() as patch:
        for owner, name in (psycopg.Cursor, "execute"), (psycopg.Cursor, "copy"), (psycopg.ServerCursor, "execute"):
            patch.setattr(owner, name, counted(getattr(owner, name)))
        yield counts
