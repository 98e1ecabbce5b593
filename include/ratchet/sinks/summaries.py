"""Summarizes the BRIN indexes of Append sinks between autovacuum runs.

A replay's DELETE and a delivery read every block that has no summary, including those of other transactions.
"""

from __future__ import annotations

from contextlib import suppress

from sqlalchemy import text
from sqlalchemy.exc import DBAPIError

from ratchet.errors import LedgerUnreachable, Locked
from ratchet.ledger.connection import Ledger
from ratchet.ledger.work import Relation
from ratchet.sinks.append import Append
from ratchet.sinks.lookup import sinks_of
from ratchet.spec.pipeline import Pipeline

_SUMMARIZE = text("""
    select brin_summarize_new_values(c.oid)
    from pg_index i join pg_class c on c.oid = i.indexrelid join pg_am a on a.oid = c.relam
    where i.indrelid = to_regclass(quote_ident(:schema) || '.' || quote_ident(:name))
        and a.amname = 'brin' and pg_has_role(c.relowner, 'usage')
        and not exists (select from pg_locks where relation = i.indrelid and mode = 'ShareUpdateExclusiveLock')
""")


def summarize(ledger: Ledger, spec: Pipeline) -> None:
    """Summarize the new blocks of each Append."""
    for sink in sinks_of(spec):
        if isinstance(sink, Append):
            summarize_table(ledger, sink.home)


def summarize_table(ledger: Ledger, table: Relation) -> None:
    """Summarize new blocks. A table that is being vacuumed, or that another role owns, is left to autovacuum."""
    with suppress(DBAPIError, LedgerUnreachable, Locked), ledger.begin() as conn:
        # Waiting until deadlock_timeout would cancel an autovacuum.
        conn.exec_driver_sql("set local lock_timeout = '1ms'")
        conn.execute(_SUMMARIZE, {"schema": table[0], "name": table[1]})
