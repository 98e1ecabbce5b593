"""A ledger of an earlier release upgrades under users' views of all its tables."""

import psycopg
import pytest
from psycopg import sql

from ratchet.ledger.migrations import HEAD
from ratchet.operate.migrate import migrate

from .releases import FORMAT_2, FORMAT_3, FORMAT_4, FORMAT_5, extract, python

MIGRATE = "import sys; from ratchet.operate.migrate import migrate; migrate(sys.argv[1], [])"
COLUMNS = "select table_name, column_name, udt_name from information_schema.columns where table_schema = %s"
OTHERS = [pytest.param(release, marks=pytest.mark.all) for release in (FORMAT_2, FORMAT_3, FORMAT_5)]


@pytest.mark.parametrize("release", [FORMAT_4, *OTHERS])
def test_views_of_every_table_survive(release, ledger_url, tmp_path):
    python(extract(release, tmp_path, "include/ratchet"), "-c", MIGRATE, ledger_url)
    with psycopg.connect(ledger_url, autocommit=True) as conn:
        before = set(conn.execute(COLUMNS, ["ratchet"]))
        conn.execute("create schema monitoring")
        for table in {table for table, *_ in before}:
            view = sql.SQL("create view monitoring.{0} as select * from ratchet.{0}")
            conn.execute(view.format(sql.Identifier(table)))
        migrate(ledger_url, [], dry_run=True)
        migrate(ledger_url, [])
        assert set(conn.execute(COLUMNS, ["monitoring"])) == before
        assert set(conn.execute(COLUMNS, ["ratchet"])) >= before | {("destinations", "gap_step", "int8")}
        assert conn.execute("table monitoring.alembic_version").fetchall() == [(HEAD,)]
