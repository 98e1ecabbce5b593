"""The ledger and its destinations do not depend on default_transaction_isolation."""

import json

import psycopg
import pytest
from psycopg import sql

from ratchet.destinations.iceberg.catalog import opened
from ratchet.ledger.transactions import read_transaction
from ratchet.protocol.leases import renew
from tests.ledger.destinations.elsewhere import SENT, sent
from tests.ledger.destinations.icebergs import on_postgresql
from tests.ledger.staging import appended, start

SHOW = "show transaction_isolation"


def set_default(url: str, level: str) -> None:
    with psycopg.connect(url) as conn:
        statement = sql.SQL("alter database {} set default_transaction_isolation = {}")
        conn.execute(statement.format(sql.Identifier(conn.info.dbname), level))


@pytest.mark.parametrize("level", ["repeatable read", pytest.param("serializable", marks=pytest.mark.all)])
def test_writer_survives_a_lease_renewal(ledger, log, level):
    set_default(ledger.url, level)
    claim = start(ledger, SENT, log, "a").claim
    with ledger.begin() as conn:
        before = read_transaction(conn, "line", claim.txid, 0)
        renew(ledger, claim, 3600)
        assert read_transaction(conn, "line", claim.txid, 0, lock=True).lease_until > before.lease_until
    ledger.close()
    levels = []
    for session in (ledger.snapshot, ledger.begin, ledger.alone, ledger.begin):
        with session() as conn:
            levels.append(conn.exec_driver_sql(SHOW).scalar())
    assert levels == ["repeatable read", *["read committed"] * 3]


def test_table_delivery_uses_read_committed(ledger, log, elsewhere):
    set_default(elsewhere.url, "serializable")
    elsewhere.ask("create table copied (level text default current_setting('transaction_isolation'), _txid bigint)")
    sent(ledger, elsewhere, log, "a")
    assert elsewhere.rows() == appended(ledger)
    assert elsewhere.ask("select distinct level from copied") == [("read committed",)]


def test_iceberg_catalog_uses_read_committed(elsewhere, tmp_path):
    set_default(elsewhere.url, "serializable")
    properties = json.dumps(on_postgresql(elsewhere.url, tmp_path))
    with opened("lakehouse", properties, "here") as catalog, catalog.engine.begin() as conn:
        assert conn.exec_driver_sql(SHOW).scalar() == "read committed"
