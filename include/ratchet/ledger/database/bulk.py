"""Inserts many ledger rows with one statement, which costs a fraction of one statement for each."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from sqlalchemy import Connection, Table, TableValuedAlias, Text, cast, column, func, insert, literal, select
from sqlalchemy.dialects.postgresql import JSONB

Rows = Sequence[Mapping[str, Any]]
"""Rows with the same keys, whose values are JSON values or times. None is SQL's null."""


def insert_all(conn: Connection, table: Table, rows: Rows) -> None:
    """Insert at least one row. Identities ascend in the given order."""
    conn.execute(insert(table).from_select(list(rows[0]), select(as_table(table, rows))))


def as_table(like: Table, rows: Rows) -> TableValuedAlias:
    """Return rows as a FROM item, with the types of the table's columns."""
    document = cast(literal(json.dumps(rows, default=datetime.isoformat), Text), JSONB)
    columns = (column(name, like.c[name].type) for name in rows[0])
    return func.jsonb_to_recordset(document).table_valued(*columns).render_derived(with_types=True)
