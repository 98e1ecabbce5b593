"""A ledger of an earlier release upgrades under users' views of all its tables."""

import psycopg
import pytest
from psycopg import sql

from ratchet import Append, Json, Pipeline, Topic
from ratchet.ledger.migrations import HEAD
from ratchet.operate.migrate import migrate

from .releases import FORMAT_2, FORMAT_3, FORMAT_4, FORMAT_5, extract, python

pytestmark = pytest.mark.slow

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


@pytest.mark.all
def test_views_and_grants_of_an_append_survive(ledger_url, tmp_path):
    sinks = "[Append('s', columns='a string', indexes=['a'])]"
    spec = f"Pipeline(name='p', source=Topic('t', value=Json('a string')), sinks={sinks})"
    script = "from ratchet import Append, Json, Pipeline, Topic; " + MIGRATE.replace("[]", f"[{spec}]")
    python(extract(FORMAT_5, tmp_path, "include/ratchet"), "-c", script, ledger_url)
    sink = Append("s", columns="a string", indexes=["a"])
    with psycopg.connect(ledger_url, autocommit=True) as conn:
        conn.execute(
            "create view report as table s; create materialized view m as table s; grant select on s to public"
        )
        spec = Pipeline(name="p", source=Topic("t", value=Json("a string")), sinks=[sink], collation="database")
        assert not migrate(ledger_url, [spec]).indexes
        assert conn.execute("select has_table_privilege('public', 's', 'select')").fetchone() == (True,)
        assert "Limit" in str(conn.execute("explain select max(a) from report").fetchall())
