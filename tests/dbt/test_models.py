"""A model equals its query, or its run fails."""

# ruff: noqa: S608

import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from tests.ledger.corrections import shop as corrections
from tests.ledger.guides.example import blocks_of, opening, output_of
from tests.ledger.readers.conftest import roles as roles
from tests.ledger.readers.conftest import shop as shop
from tests.ledger.readers.shop import SINKS, order
from tests.ledger.readers.test_backups import dump, restored
from tests.until import until

from .project import FILES, Project

pytestmark = [pytest.mark.all, pytest.mark.timeout(1200)]
PROFILES = {
    "autocommit": {"version": "1.11", "autocommit": True},
    "1.10": {"version": "1.10"},
    "1.11": {"version": "1.11"},
}
COPIES = {f"copy_{sink}": f"select * from {{{sink}}}" for sink in SINKS}
INCREMENTAL = {
    "small": "select id, amount * 2 as twice, _txid from {latest} where amount < 11 -- 100%",
    "by_transaction": "with o as (select * from {orders}) select _txid, sum(amount) from o group by 1",
    "formatted": "select _txid, concat(customer, id), to_timestamp(id)::date, id::text::int from {orders}",
    "unnested": "select id, _txid, n, (select sum(x) from unnest(array[id, n]) x) from {latest}, unnest(array[1, 2]) n",
    "both_signs": "select _txid, amount from {orders} union all select _txid, -amount from {orders}",
    "restricted": "select * from reports.barrier",
}
REBUILT = {
    "by_customer": "select customer, sum(amount), max(_txid) as _txid from {orders} group by 1",
    "no_txid": "select customer, sum(amount) from {orders} group by 1",
    "shares": "select id, _txid, amount / (select sum(amount) from {latest}) as share from {latest}",
    "keyed_window": "select id, _txid, count(*) over (partition by _txid) from {latest}",
    "keyed_distinct": "select distinct on (_txid) id, _txid from {latest} order by _txid, id",
    "first_each": "select distinct on (customer) customer, _txid from {orders} order by customer, amount desc",
    "largest": "select id, _txid from {orders} order by amount desc limit 1",
    "other_key": "select upper(customer) as customer, amount_sum, _txid from {sums}",
    "other_txid": "select id, _txid - 1 as _txid from {orders}",
    "constant_txid": "select id, 1::bigint as _txid from {orders}",
    "extra_row": "select id, _txid from {latest} union all select 0, 0",
    "outer_join": "select n, _txid from generate_series(1, 5) n left join {orders} on id = n",
    "joined": "select id, rate, _txid from {orders}, reports.rates",
    "through_view": "select id, _txid, (select rate from reports.rates_view) from {orders}",
    "from_catalog": "select id, _txid, (select count(*) from pg_proc where proname = 'added') from {orders}",
    "own_function": "select id, _txid, reports.rate() from {orders}",
    "own_operator": "select id, _txid, id operator(reports.+) 1 as sum from {orders}",
    "stable": "select id, _txid, now() > '2000-01-01' as is_later from {orders}",
    "volatile": "select id, _txid from {orders} where random() < 2",
    "clock": "select id, _txid from {orders} where current_date > '2000-01-01'",
    "clock_in_text": "select id, _txid from {orders} where 'today'::text::date > '2000-01-01'",
    "sampled": "select id, _txid from {latest} tablesample bernoulli (100)",
}
OBJECTS = """
create table reports.rates as select 1 as rate;
create view reports.rates_view as table reports.rates;
create view reports.barrier with (security_barrier) as select * from latest where customer = 'ann';
create function reports.rate() returns int immutable language sql as 'table reports.rates';
create function reports.plus(int, int) returns int immutable language sql as 'select $1 + $2 + reports.rate()';
create operator reports.+ (function = reports.plus, leftarg = int, rightarg = int)
"""
CONTRACT = """
models:
  - name: contracted
    config: {contract: {enforced: true}}
    columns:
      - {name: _txid, data_type: bigint}
      - {name: third, data_type: "numeric(12,2)", constraints: [{type: not_null}]}
"""


@pytest.fixture
def project(request, shop, roles, tmp_path):
    shop.query("create schema reports; grant all on schema reports to public")
    roles.do("grant {} to {}", roles.reader, roles.owner)
    return Project(tmp_path / "dbt", roles.url(roles.reader), SINKS, **PROFILES[getattr(request, "param", "1.11")])


def assert_equal(url, queries, event=None):
    with psycopg.connect(url) as conn:
        for name, query in queries.items():
            expected = Counter(conn.execute(re.sub("[{}]", "", query)))
            assert Counter(conn.execute(f"table reports.{name}")) == expected, (name, event)


def always_rebuilt(output):
    return set(re.findall(r'Every run rebuilds \S+"(\w+)",', output))


def test_every_sink_and_event(shop, roles, project, tmp_path):
    queries = COPIES | {name: query for name, query in INCREMENTAL.items() if "reports." not in query}
    for name, query in queries.items():
        project.add_model(name, query)
    assert not always_rebuilt(project.dbt("run"))
    for event, rebuilt in shop.events():
        assert set(re.findall(r'Rebuilding .*"copy_(\w+)"', project.dbt("run"))) == rebuilt, event
        assert_equal(roles.superuser, queries, event)
    file = dump(shop, tmp_path / "dump")
    shop.commit([order(12, "gus", 1)])
    project.dbt("run")
    shop._append([order(13, "gus", 2)])
    with restored(shop, file):
        project.connect(shop.url)
        project.dbt("run")
        assert_equal(shop.url, queries, "restore")


@pytest.mark.parametrize("project", ["1.10", "autocommit"], indirect=True)
def test_which_models_are_incremental(shop, roles, project):
    shop.commit([order(1, "ann", 10), order(2, "bob", 5)])
    for name, query in (INCREMENTAL | REBUILT).items():
        project.add_model(name, query)
    project.add_model("stale", REBUILT["joined"], meta={"ratchet_allow_stale": True})
    project.add_model("still_combined", REBUILT["keyed_window"], meta={"ratchet_allow_stale": True})
    with shop.connect_reader() as conn:
        conn.execute(OBJECTS)
        project.dbt("run")
        conn.execute("update reports.rates set rate = 2; create function reports.added() returns int return 1")
        shop.commit([order(1, "ann", 11), order(3, "bob", 7)])
        output = project.dbt("run")
        assert_equal(roles.superuser, INCREMENTAL | REBUILT)
        assert always_rebuilt(output) == {*REBUILT, "still_combined"} and "Rebuilding" not in output
        assert set(conn.execute("select _txid, rate from reports.stale")) == {(1, 1), (2, 2)}


@pytest.mark.parametrize("project", PROFILES, indirect=True)
def test_dbt_settings(shop, roles, project):
    def add_models(zone, more="", **indexed):
        days = "select id, to_timestamp(72000)::date::text as day, _txid from {orders}"
        project.add_model("header", days, sql_header=f"set timezone = '{zone}';")
        project.add_model("indexed", "select * from {orders}", **indexed)
        project.add_model("strict", f"select id, _txid {more} from {{orders}}", on_schema_change="fail")
        project.add_model("protected", f"select id, _txid {more} from {{orders}}", full_refresh=False)

    def column(query):
        return sorted(value for (value,) in conn.execute(query))

    hook = "create function pg_temp.twice(int) returns int return $1 * 2; set local timezone = 'Asia/Tokyo'"
    project.add_model(
        "hooked", "select pg_temp.twice(id), current_setting('timezone'), _txid from {orders}", pre_hook=hook
    )
    project.add_model("unlogged", "select id, _txid from {orders}", unlogged=True)
    project.add_model("contracted", "select amount / 3.0 as third, _txid from {orders}")
    project.write("models/contract.yml", CONTRACT)
    add_models("Asia/Tokyo")
    shop.commit([order(1, "ann", 10)])
    project.dbt("run")
    with shop.connect_reader() as conn:
        conn.execute("create view reports.thirds as select third::text from reports.contracted")
        # Like crash recovery, this removes the rows but keeps the file node.
        conn.execute("delete from reports.unlogged")
        shop.commit([order(2, "bob", 20)])
        add_models("Asia/Tokyo", indexes=[{"columns": ["id"], "unique": True}])
        project.dbt("run")
        assert column("table reports.thirds") == ["3.33", "6.67"]
        assert column("select id from reports.unlogged") == [1, 2]
        assert column("select day from reports.header") == ["1970-01-02"] * 2
        assert column("select twice || current_setting from reports.hooked") == ["2Asia/Tokyo", "4Asia/Tokyo"]
        for name in ("header", "contracted", "indexed"):
            assert project.results()[name]["adapter_response"]["rows_affected"] == 1

        add_models("UTC", ", amount", indexes=[{"columns": ["id"], "unique": True}])
        project.write("models/contract.yml", CONTRACT + "      - {name: absent, data_type: int}\n")
        project.add_model("unlogged", "select id, _txid from {orders} where id > 1", post_hook="select 1 / 0")
        project.dbt("run", status=1)
        errors = {name: each["message"] for name, each in project.results().items() if each["status"] == "error"}
        assert errors.keys() == {"strict", "protected", "contracted", "unlogged"}
        assert "--full-refresh" in errors["strict"] and "Remove that setting" in errors["protected"]
        assert "missing in definition" in errors["contracted"]
        assert column("select id from reports.unlogged") == [1, 2]
        assert column("select day from reports.header") == ["1970-01-01"] * 2
        assert column("select indisunique from pg_index where indrelid = 'reports.indexed'::regclass") == [False, True]

        project.add_model("protected", "select id, _txid, amount from {orders}")
        project.dbt("run", "--full-refresh", "--select", "strict", "protected")
        assert column("select amount from reports.strict join reports.protected using (amount)") == [10, 20]


def test_corrections_reload_only_their_transactions(postgres, tmp_path):
    def run():
        assert "Rebuilding" not in project.dbt("run")
        assert_equal(box.url, {"sales": query})
        return project.results()["sales"]["adapter_response"]["rows_affected"]

    query, sale = "select id, customer, amount, at::date as day, _txid from {orders}", corrections.order
    with corrections.Shop(corrections.declare(), postgres.ledger_url) as box:
        box.commit([sale(1, corrections.ANN, 1), sale(2, corrections.BOB, 1)])
        box.commit([sale(3, corrections.ANN, 2), sale(4, corrections.ANN, 3)])
        box.commit([sale(5, corrections.ANN, 3)])
        project = Project(tmp_path / "dbt", box.url, [])
        project.add_model("sales", query)
        assert run() == 5
        box.rate = 2
        box.correct(2)
        assert run() == 2 and box.amounts() == [10, 10, 20, 10, 10]
        box.erase_records(customer=corrections.BOB)
        box.commit()
        assert run() == 1
        assert box.query("select distinct customer from reports.sales") == [{"customer": corrections.ANN}]


def test_sink_rewritten_after_the_snapshot(shop, roles, project):
    shop.commit([order(1, "ann", 10)])
    project.add_model("copy_latest", COPIES["copy_latest"])
    with ThreadPoolExecutor() as pool, psycopg.connect(roles.superuser) as conn:
        conn.execute("alter table latest alter amount type bigint using amount + 0")
        run = pool.submit(project.dbt, "run", status=1)
        waiting = "select from pg_locks where relation = 'latest'::regclass and not granted"
        until("dbt waits for the sink", lambda: conn.execute(waiting).rowcount, 120)
        conn.commit()
        assert "Run dbt again" in run.result()
    project.dbt("run")
    assert_equal(roles.superuser, {"copy_latest": COPIES["copy_latest"]})


def test_another_sessions_rebuild_does_not_block_a_model(shop, roles, project):
    shop.commit([order(1, "ann", 10)])
    shop.query("create table reports.other (id int primary key)")
    project.add_model("copy_latest", COPIES["copy_latest"], pre_hook="set local lock_timeout = '5s'")
    with psycopg.connect(roles.superuser) as conn:
        conn.execute("drop table reports.other")
        project.dbt("run")
    assert_equal(roles.superuser, {"copy_latest": COPIES["copy_latest"]})


def test_guide_and_changes_to_the_model(postgres, tmp_path):
    name, model = next(each for each in FILES.items() if each[0].endswith(".sql"))
    with opening("querying.md", postgres.ledger_url) as box, psycopg.connect(box.url, autocommit=True) as conn:
        project = Project(tmp_path / "dbt", box.url, [])
        project.write(name, model)
        assert not always_rebuilt(project.dbt("run"))
        assert "PASS freshness of shop.orders" in project.dbt("source", "freshness")
        shown = next(each for each in blocks_of("querying.md", "## Build dbt models") if each.language == "text")
        assert output_of(box.url, "table reports.paid_orders") == shown.table()
        conn.execute("create view reports.cents as select cents from reports.paid_orders")
        conn.execute("truncate reports.paid_orders")
        project.dbt("run")
        assert conn.execute("table reports.cents").fetchall() == [(1000,)]
        project.write(name, model.replace("100", "7"))
        project.dbt("run")
        assert conn.execute("table reports.cents").fetchall() == [(70,)]
        project.dbt("run", "--empty")
        project.dbt("run")
        assert conn.execute("table reports.cents").fetchall() == [(70,)]


def test_models_that_cannot_follow_a_sink(shop, project):
    shop.commit([order(1, "ann", 10)])
    shop.query("alter table firsts enable row level security")
    project.add_model("secured", COPIES["copy_firsts"])
    project.add_model("joined", "select o.* from {orders} o join {latest} l using (id)")
    project.add_model("committing", COPIES["copy_latest"], pre_hook="commit")
    project.add_model("staged", "select * from {orders}", materialized="view")
    project.add_model("indirect", "select * from {{ ref('staged') }}")
    project.add_model("lagging", "select * from {{ ref('staged') }}", materialized="table")
    project.add_model("from_table", "select * from {{ ref('lagging') }}")
    output = project.dbt("run", status=1)
    assert always_rebuilt(output) == {"secured"}
    for message in ("reads 2", "can lag", "before_begin", "PASS=4 WARN=0 ERROR=3"):
        assert message in output
    project.add_model("committing", COPIES["copy_latest"], pre_hook={"sql": "commit", "transaction": False})
    project.dbt("run", "--select", "committing")
    assert_equal(shop.roles.superuser, {"committing": COPIES["copy_latest"]})
