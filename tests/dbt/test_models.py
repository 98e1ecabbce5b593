"""Incremental models stay equal to their queries."""

# ruff: noqa: S608

import re
from collections import Counter

import psycopg
import pytest

from tests.ledger.guides.example import blocks_of, output_of
from tests.ledger.readers.conftest import roles as roles
from tests.ledger.readers.conftest import shop as shop
from tests.ledger.readers.shop import SINKS, order
from tests.ledger.readers.test_backups import dump, restored

from .project import CONFIG, FILES, Project

pytestmark = [pytest.mark.all, pytest.mark.timeout(1200)]
QUERIES = {f"copy_{sink}": (sink, "select * from {}") for sink in SINKS} | {
    "small": ("latest", "select id, amount * 2 as twice, _txid from {} where amount < 11 -- 100%"),
    "by_transaction": ("orders", "with o as (select * from {}) select _txid, sum(amount) from o group by 1"),
    "by_customer": ("orders", "select customer, sum(amount), max(_txid) as _txid from {} group by 1"),
    "shares": ("latest", "select id, _txid, amount / (select sum(amount) from {0}) as share from {0}"),
}


@pytest.fixture
def project(shop, roles, tmp_path):
    shop.query("create schema reports; grant all on schema reports to public")
    roles.do("grant {} to {}", roles.reader, roles.owner)
    return Project(tmp_path / "dbt", roles.url(roles.reader), SINKS)


def add_model(project, name, sink, query):
    project.write(f"models/{name}.sql", CONFIG + query.format(f"{{{{ source('shop', '{sink}') }}}}"))


def assert_equal(url, event):
    with psycopg.connect(url) as conn:
        for name, (sink, query) in QUERIES.items():
            assert Counter(conn.execute(f"table reports.{name}")) == Counter(conn.execute(query.format(sink))), (
                name,
                event,
            )


def test_every_sink_and_event(shop, roles, project, tmp_path):
    for name, model in QUERIES.items():
        add_model(project, name, *model)
    assert set(re.findall(r'"(\w+)" combines rows', project.dbt("run"))) == {"by_customer", "shares"}
    for event, rebuilt in shop.events():
        assert set(re.findall(r'Rebuilding .*"copy_(\w+)"', project.dbt("run"))) == rebuilt, event
        assert_equal(roles.superuser, event)
    file = dump(shop, tmp_path / "dump")
    shop.commit([order(12, "gus", 1)])
    project.dbt("run")
    shop._append([order(13, "gus", 2)])
    with restored(shop, file):
        project.connect(shop.url)
        project.dbt("run")
        assert_equal(shop.url, "restore")


def test_guide_and_changes_to_the_model(shop, project):
    name, model = next(each for each in FILES.items() if each[0].endswith(".sql"))
    project.write(name, model)
    shop.commit([order(1, "ann", 10)])
    project.dbt("run")
    assert "PASS freshness of shop.orders" in project.dbt("source", "freshness", "--select", "source:shop.orders")
    with shop.connect_reader() as conn:
        assert output_of(shop.url, "table reports.paid_orders") == blocks_of("dbt.md")[-1].table()
        conn.execute("create view reports.cents as select cents from reports.paid_orders")
        conn.execute("truncate reports.paid_orders")
        project.dbt("run")
        assert conn.execute("table reports.cents").fetchall() == [(1000,)]
        project.write(name, model.replace("100", "7"))
        project.dbt("run")
        assert conn.execute("table reports.cents").fetchall() == [(70,)]
        conn.execute("delete from reports.paid_orders")
        project.dbt("run", "--empty")
        project.dbt("run")
        assert conn.execute("table reports.cents").fetchall() == [(70,)]
        project.dbt("run", "--full-refresh")
        assert conn.execute("select cents from reports.paid_orders").fetchall() == [(70,)]


def test_models_that_cannot_follow_a_sink(shop, project):
    shop.commit([order(1, "ann", 10)])
    add_model(project, "no_txid", "orders", "select id from {}")
    add_model(project, "other_key", "sums", "select upper(customer) as customer, _txid from {}")
    add_model(project, "joined", "orders", "select o.* from {} o join {{{{ source('shop', 'latest') }}}} l using (id)")
    project.write("models/staged.sql", "select * from {{ source('shop', 'orders') }}")
    indexed = CONFIG.replace(")", ", indexes=[{'columns': ['id']}])")
    project.write("models/indirect.sql", indexed + "select * from {{ ref('staged') }}")
    project.write("models/lagging.sql", "{{ config(materialized='table') }} select * from {{ ref('staged') }}")
    project.write("models/from_table.sql", CONFIG + "select * from {{ ref('lagging') }}")
    output = project.dbt("run", status=1)
    for message in ("needs the column _txid", "whose key is not in", "reads 2", "can lag", "PASS=3 WARN=0 ERROR=4"):
        assert message in output
