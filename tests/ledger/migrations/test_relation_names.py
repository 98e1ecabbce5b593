"""A table can have the name of another table's index, whichever is created first."""

import pytest

from ratchet import Append, Condition, Json, Pipeline, Table, Topic, Upsert
from ratchet.errors import NotMigrated
from ratchet.operate.migrate import differences, migrate
from ratchet.testing import Endpoint, Record, Sandbox

pytestmark = pytest.mark.slow
ROW = [Record({"v": 5, "txid": 6}, key=1)]
INDEXES = "select indexname from pg_indexes where schemaname = 'public' or tablename like 'public.%'"


def keyed(name, key="id int", **options):
    return Upsert(name, key=key, columns="v int", **options)


def appended(name, **options):
    return Append(name, columns="v int, txid int", **options)


def pipeline(*sinks, **options):
    return Pipeline(name="p", source=Topic("p", key="id int", value=Json("v int, txid int")), sinks=sinks, **options)


def check(box):
    assert not any(made.is_change for made in migrate(box.url, [box.spec]).sinks)
    box.commit(ROW)
    box.replay(1)
    for sink in box.spec.sinks:
        assert box.query(f"select distinct v from {sink.name}") == [{"v": 5}]  # noqa: S608
    assert box.verify() == []


@pytest.mark.all
@pytest.mark.parametrize("kind", [keyed, pytest.param(appended, marks=pytest.mark.all)])
def test_every_index_name_is_a_legal_sink(postgres, kind):
    first = [keyed("api"), keyed("ranked", order="v"), appended("log", indexes=["v"])]
    with Sandbox(pipeline(*first), postgres.ledger_url) as box:
        box.commit(ROW)
        others = [kind(row["indexname"].removeprefix("public.")) for row in box.query(INDEXES)]
        assert {"api_key", "log_txid", "log_by_v"} < {sink.name for sink in others}
        with box._ledger.snapshot() as conn:
            planned = differences(conn, spec := pipeline(*first, *others))
        done = migrate(box.url, [spec])
        assert list(done.sinks) == planned and len(done.incomplete) == len(others)
        box.deploy(spec)
        check(box)
        indexes = sorted(map(str, box.query(INDEXES)))
    with Sandbox(pipeline(*others[::-1], *first), postgres.ledger_url) as box:
        check(box)
        assert sorted(map(str, box.query(INDEXES))) == indexes
        assert "fillfactor" in str(box.query("select reloptions from pg_class where relname = 'api'"))


def test_index_with_the_name_of_another_index(postgres):
    with Sandbox(pipeline(appended("log"), appended("log_by")), postgres.ledger_url) as box:
        box.deploy(pipeline(appended("log", indexes=["txid"]), appended("log_by")))
        check(box)
        renamed = Append("log", columns="v int, id int", indexes=["id"], renamed={"id": "txid"})
        box.deploy(pipeline(renamed, appended("log_by")))
        names = {row["indexname"] for row in box.query(INDEXES) if "log" in row["indexname"]}
        assert names == {"public.log_txid", "public.log_by_txid", "public.log_by_id"}


@pytest.mark.all
def test_relations_of_the_user_keep_their_names(postgres):
    setup = "create table api_key (); create table mine (a int constraint mine_key unique)"
    with Sandbox(pipeline(keyed("api")), postgres.ledger_url, setup=setup) as box:
        with pytest.raises(NotMigrated, match="Rename the index or the sink"):
            box.deploy(pipeline(keyed("api"), keyed("mine_key")))
        box.query("alter index mine_key rename to mine_unique")
        box.deploy(box.spec)
        check(box)


@pytest.mark.all
def test_names_that_differ_only_in_the_dot(postgres):
    gate = Condition("both", """(select v from "a.b_c") = (select v from "a_b.c")""")
    with Sandbox(pipeline(keyed("a.b_c"), keyed("a_b.c"), gates=[gate]), postgres.ledger_url) as box:
        check(box)


@pytest.mark.all
@pytest.mark.parametrize("order", [1, -1])
def test_destinations(postgres, order):
    names, endpoints = ["api", "api_pkey", "api_key"][::order], {"other": Endpoint("")}
    sinks = [keyed(name, "id int not null", to=Table(f"copy.{name}", database="other")) for name in names]
    with Sandbox(pipeline(sinks[0]), postgres.ledger_url, deliver=True, endpoints=endpoints) as box:
        endpoints["other"] = Endpoint(box.url)
        for count in (1, 2, 3):
            box.deploy(pipeline(*sinks[:count]))
            box.commit(ROW)
        assert [box.query(f"select _txid from copy.{name}") for name in names] == [[{"_txid": 3}]] * 3  # noqa: S608
