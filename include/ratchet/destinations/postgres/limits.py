"""The row checks of a table in another PostgreSQL database."""

from __future__ import annotations

from sqlalchemy import Connection

from ratchet.checks.postgres_tables import table_rules
from ratchet.checks.rule import Rule
from ratchet.destinations.port import Owner
from ratchet.ledger.work import Relation


def rules_of(owner: Owner, relation: Relation, conn: Connection | None = None) -> list[Rule]:
    """Return the limits of the table as ratchet creates it, and with a connection those that users added."""
    columns, key = ([column.name for column in each] for each in (owner.columns, owner.key))
    return table_rules(owner.fields, [columns], [key], conn=conn, relations=[relation])
