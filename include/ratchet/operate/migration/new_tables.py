"""Gives the tables that an upgrade adds to the ledger the same owner and roles as its other tables."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager

from sqlalchemy import Connection

from ratchet.ledger.schema import SCHEMA, metadata
from ratchet.operate.format1.ledger import pipeline_roles
from ratchet.operate.format1.replacement import execute, grant, grantees
from ratchet.operate.roles import APPEND_ONLY, HIDDEN_FROM_READERS, RIGHTS


@contextmanager
def inheriting_privileges(conn: Connection) -> Generator[None]:
    """Grant access to the tables that the block creates, so that an upgrade needs no role options.

    A role counts as a reader only if it could read the whole ledger before.
    """
    before = _owners(conn)
    yield
    selecting = [grantees(conn, (SCHEMA, name), "SELECT") for name in before.keys() - HIDDEN_FROM_READERS]
    for name in _owners(conn).keys() - before.keys():
        execute(conn, "alter table {} owner to {}", (SCHEMA, name), (before["pipelines"],))
        grant(conn, (SCHEMA, name), RIGHTS.get(name, APPEND_ONLY), pipeline_roles(conn))
        if name not in HIDDEN_FROM_READERS:
            grant(conn, (SCHEMA, name), ("SELECT",), selecting[0].intersection(*selecting))


def _owners(conn: Connection) -> dict[str, str]:
    rows = execute(conn, "select tablename, tableowner from pg_tables where schemaname = {}", SCHEMA)
    return {name: owner for name, owner in rows if f"{SCHEMA}.{name}" in metadata.tables}
