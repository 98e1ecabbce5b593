"""Summarizes the BRIN indexes of Append sinks between autovacuum runs.

A replay's DELETE reads every block that has no summary, which includes the rows of the replays before it.
"""

from __future__ import annotations

from contextlib import suppress

from sqlalchemy import text
from sqlalchemy.exc import DBAPIError

from ratchet.errors import LedgerUnreachable, Locked
from ratchet.ledger.connection import Ledger
from ratchet.sinks.append import Append
from ratchet.sinks.lookup import sinks_of
from ratchet.spec.pipeline import Pipeline

_SUMMARIZE = text("""
    select brin_summarize_new_values(c.oid)
    from pg_index i join pg_class c on c.oid = i.indexrelid join pg_am a on a.oid = c.relam
    where i.indrelid = to_regclass(quote_ident(:schema) || '.' || quote_ident(:name))
        and a.amname = 'brin' and pg_has_role(c.relowner, 'usage')
""")


def summarize(ledger: Ledger, spec: Pipeline) -> None:
    """Summarize new blocks. A table that is being vacuumed, or that another role owns, is left to autovacuum."""
    for schema, name in (sink.home for sink in sinks_of(spec) if isinstance(sink, Append)):
        with suppress(DBAPIError, LedgerUnreachable, Locked), ledger.begin() as conn:
            # Waiting until deadlock_timeout would cancel an autovacuum.
            conn.exec_driver_sql("set local lock_timeout = '1ms'")
            conn.execute(_SUMMARIZE, {"schema": schema, "name": name})
