"""A standby that is not promoted yet is an outage, and no failure of the pipeline."""

import psycopg
import pytest
from psycopg import sql
from sqlalchemy import text

from ratchet.errors import LedgerUnreachable
from ratchet.ledger.connection import Ledger


def test_write_reconnects_after_a_read_only_session(ledger_url):
    with psycopg.connect(ledger_url, autocommit=True) as admin, Ledger(ledger_url).unchecked() as ledger:
        alter = sql.SQL("alter database {} set default_transaction_read_only = {}")
        admin.execute(alter.format(sql.Identifier(admin.info.dbname), True))
        with pytest.raises(LedgerUnreachable, match="read-only, as on a standby"), ledger.begin() as conn:
            conn.execute(text("create table written ()"))
        admin.execute(alter.format(sql.Identifier(admin.info.dbname), False))
        with ledger.begin() as conn:
            conn.execute(text("create table written ()"))
        assert admin.execute("table written").fetchall() == []
