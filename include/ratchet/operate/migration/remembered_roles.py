"""Gives the roles that earlier migrations named their privileges on the sinks that a migration adds."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from sqlalchemy import Connection, delete, select, text
from sqlalchemy.dialects.postgresql import insert

from ratchet.ledger.schema import roles
from ratchet.operate.roles import Granted, extend, sink_privileges

_HAS_ACCESS = """
select has_schema_privilege(oid, 'ratchet', 'USAGE') and has_table_privilege(oid, 'ratchet.transactions', :privilege)
from pg_roles where rolname = :role
"""


class RememberedRoles:
    """Create this before migrating the sinks, and call `update` afterwards.

    Only new relations are granted, so an administrator's own grants and revocations on the others stay.
    """

    def __init__(self, conn: Connection) -> None:
        self._conn = conn
        self._roles: dict[str, bool] = {row.role: row.is_reader for row in conn.execute(select(roles))}
        self._before = {kind: sink_privileges(conn, is_reader=kind) for kind in set(self._roles.values())}

    def update(self, named: Sequence[Granted], say: Callable[[str], None]) -> list[Granted]:
        """Remember the roles that this migration named, and return the grants made to the others."""
        conn = self._conn
        for each in named:
            row = insert(roles).values(role=each.role, is_reader=each.is_reader)
            conn.execute(row.on_conflict_do_update(index_elements=["role"], set_={"is_reader": each.is_reader}))
        granted: list[Granted] = []
        for role in sorted(self._roles.keys() - {each.role for each in named}):
            is_reader = self._roles[role]
            if not conn.scalar(text(_HAS_ACCESS), {"role": role, "privilege": "SELECT" if is_reader else "INSERT"}):
                conn.execute(delete(roles).where(roles.c.role == role))
                say(f"role {role} no longer exists or has lost its access to the ledger, so it gets no new privileges")
            elif added := sink_privileges(conn, is_reader=is_reader).items() - self._before[is_reader].items():
                granted.append(extend(conn, role, dict(sorted(added)), is_reader=is_reader))
        return granted
