"""Erasure by key from an Upsert, a First or an Accumulate."""

from datetime import timedelta

import pytest
from typer.testing import CliRunner

from ratchet import Accumulate, Append, DeltaLake, Files, Upsert
from ratchet.cli import app
from ratchet.errors import IllegalMove, NotRevisable, SettingsError, TotalsUndelivered
from ratchet.ledger.connection import Ledger
from ratchet.operate.delivery.destinations import How
from ratchet.operate.delivery.undelivered_totals import check_idle
from ratchet.operate.migrate import migrate
from ratchet.operate.roles import grant
from ratchet.operate.verification.destinations import tally
from ratchet.testing import Record
from tests.ledger.retention.sandbox import ids_in, undelivered
from tests.ledger.test_roles import roles  # noqa: F401

from .sandbox import ALICE, BOB, FIELDS, LATEST, TOTALS, order, spec_of
from .test_completeness import FIRSTS, cancelling
from .test_matching import locations
from .test_replays import copied, delivering

pytestmark = pytest.mark.slow
CAROL = "carol@example.org"
DERIVED = Accumulate("derived", of="latest", key="customer string not null", sum="amount int", max="amount int")
OVERALL = Accumulate("overall", of="latest", sum="amount int", min="customer string", distinct="customer string")
RECORDS = [order(1, ALICE, 1), order(2, BOB, 20), order(3, CAROL, 300)]


def faults(box):
    checks = tally(box.ledger, box.spec, box._open, contents=True)
    return box.verify() + [fault for check in checks for fault in check.faults]


def merge(box):
    box.deploy(box.spec.model_copy(update={"keep_deltas": timedelta(microseconds=1)}))
    assert any("compacted" in line for line in box.clean())


@pytest.mark.all
@pytest.mark.parametrize("history", ["deltas", "merged", "pruned"])
def test_totals_and_destinations_follow(open_box, history):
    numbers = Append("numbers", columns="id int")
    box, warehouse = delivering(open_box, *map(copied, (LATEST, FIRSTS, TOTALS, DERIVED, OVERALL, numbers)))
    box.commit(RECORDS)
    box.commit(RECORDS)
    box.replay(1)
    box.expire(2)
    if history != "deltas":
        merge(box)
    if history == "pruned":
        box.prune()
    for number, customer, total in ((1, ALICE, 320), (2, BOB, 300)):
        box.erase("latest", id=number)
        box.erase("firsts", customer=customer)
        assert box.erase("totals", customer=customer).pending
        box.maintain()
        assert not box.pending() and not box.tables_with(customer) and not warehouse.tables_with(customer)
        assert warehouse.query("select amount_sum from copy_of_overall") == [{"amount_sum": total}]
        assert faults(box) == []
    box.replay(box.commit([order(3, CAROL, 5)]))
    assert warehouse.query("select amount_sum from copy_of_totals") == [{"amount_sum": 605}] and faults(box) == []


def test_kept_records_go_first(open_box):
    box = open_box(spec_of(TOTALS))
    box.commit(RECORDS)
    box.commit(RECORDS)
    box.expire(1)
    for customer in (ALICE, BOB):
        with pytest.raises(IllegalMove, match="transaction 2.*erase shop kept_records"):
            box.erase("totals", customer=customer)
        assert box.erase_records(customer=customer).replays == (2,)
        with pytest.raises(IllegalMove, match="no erasure awaits a replay"):
            box.erase("totals", customer=customer)
        box.commit()
        assert box.erase("totals", customer=customer).unreplayable == ((1,) if customer == ALICE else ())
        assert not box.tables_with(customer) and not box.pending() and box.verify() == []
    with pytest.raises(NotRevisable, match="erased"):
        box.replay(1)
    box.query('update ratchet_delta."public.totals" set amount_sum = 1 where _txid = 1')
    assert "the delta of transaction 1" in box.verify()[0]


@pytest.mark.parametrize("how", [How.ON, How.FROM_HERE])
def test_detached_destination(open_box, how):
    sink = copied(TOTALS)
    box, warehouse = delivering(open_box, sink)
    box.commit(RECORDS)
    box.expire(1)
    box.detach(*sink.to)
    box.erase("totals", customer=ALICE)
    merge(box)
    box.maintain()
    assert "is detached" in box.pending()[0].message
    box.attach(*sink.to, how)
    box.maintain()
    if how is How.FROM_HERE:
        assert warehouse.tables_with(ALICE) and "--anew" in box.pending()[0].message
        box.attach(*sink.to, How.ANEW)
        box.maintain()
    assert not box.pending() and not box.tables_with(ALICE) and not warehouse.tables_with(ALICE) and not faults(box)


def test_undelivered_commit(open_box):
    box, warehouse = delivering(open_box, copied(LATEST), copied(DERIVED))
    box.commit(RECORDS[:1])
    with undelivered():
        box.commit(RECORDS)
    box.expire(2)
    box.erase("latest", id=1)
    box.commit([order(4, BOB)])
    box.maintain()
    assert warehouse.ids("copy_of_latest") == [2, 3, 4] and not box.tables_with(ALICE) and not faults(box)


@pytest.mark.all
def test_lakes_and_direct_sinks(open_box, tmp_path):
    keyed, direct, files = DeltaLake(f"{tmp_path}/a"), DeltaLake(f"{tmp_path}/b"), Files(f"{tmp_path}/c")
    sinks = [Append("direct", columns="id int", into=direct), Append("files", columns="id int", to=[files])]
    box = open_box(spec_of(LATEST.model_copy(update={"to": (keyed,)}), *sinks, keep_records=None), deliver=True)
    box.commit(RECORDS)
    box.commit([order(4, BOB)])
    box.erase("latest", id=1)
    box.maintain()
    box.replay(2)
    assert ids_in(keyed) == [2, 3, 4] and ids_in(direct) == ids_in(files) == [1, 2, 3, 4]
    (pending,) = box.pending()
    assert pending.message.startswith(f"old versions of {keyed.address}") and not faults(box)


def test_ordered_deletion_marker_stays(open_box):
    sink = Upsert("latest", key="number bigint", columns=FIELDS, order="amount")
    box = open_box(spec_of(sink, transform=f"{cancelling.__module__}:cancelling", keep_records=None))
    box.commit([order(1, ALICE)])
    box.commit([order(1, ALICE, 9)])
    assert "the deletion marker of transaction 2" in locations(box.erase("latest", number=101))
    assert not box.tables_with(ALICE)
    box.commit([order(1, ALICE, 2)])
    assert box.query("table latest") == [] and box.verify() == []


def test_kept_tombstone_stays_replayable(open_box):
    box = open_box(spec_of(LATEST, tombstones="delete"))
    box.commit([order(987654321, ALICE)])
    box.commit([Record(None, key=987654321)])
    box.expire(1)
    assert "kept_records _key=KEY" in locations(box.erase("latest", id=987654321))
    assert not box.erase_records(_key=987654321).problems
    box.commit()
    assert not box.tables_with("987654321") and box.verify() == []


@pytest.mark.all
def test_null_key_and_subtotals(open_box, monkeypatch):
    for name in ("FANOUT", "MIN_ROWS", "MIN_HEAD"):
        monkeypatch.setattr(f"ratchet.sinks.revisions.subtotals.{name}", 2)
    box = open_box(spec_of(Accumulate("totals", key="customer string, amount int", count="n")))
    for _ in range(5):
        box.commit([order(1, ALICE, None), order(2, BOB, None)])
    box.replay(5)
    box.expire(4)
    box.follow(box.erase_records(customer=ALICE).problems)
    assert not box.tables_with(ALICE) and box.query("select n from totals") == [{"n": 5}] and box.verify() == []


def test_invalid_input_and_confirmation(open_box, monkeypatch):
    box = open_box(
        spec_of(LATEST, TOTALS, DERIVED, Accumulate("everything", of="records", count="n"), keep_records=None)
    )
    box.commit(RECORDS)
    before = box.dump()
    for sink, column, error in (
        ("latest", "customer", "whole key.*id=VALUE"),
        ("latest", "id", "invalid for its column's type"),
        ("derived", "customer", "computed from latest"),
        ("everything", "customer", "has no key"),
    ):
        with pytest.raises(SettingsError, match=error) as raised:
            box.erase(sink, **{column: ALICE})
        assert ALICE not in str(raised.value)
    with pytest.raises(SettingsError, match="Reword --reason"):
        box.erase("totals", customer="test")
    assert box.erase("latest", id=99).rows == {}
    monkeypatch.setattr("ratchet.spec.loading.load_pipeline", lambda _: box.spec)
    monkeypatch.setattr("ratchet.commands.context.ledger_url", lambda: box.url)
    arguments = ["erase", "shop", "totals", f"customer={BOB}", "--reason", "request 4711"]
    question = CliRunner().invoke(app, arguments, input="n\n").stderr
    assert "amount_sum 20" in question and "transaction 1 could no longer be replayed" in question
    assert box.dump() == before
    result = CliRunner().invoke(app, [*arguments, "--yes", "--json"], catch_exceptions=False)
    assert result.exit_code == 0 and BOB not in result.output and "public.totals" not in box.tables_with(BOB)
    box.deploy(box.spec.model_copy(update={"private": True}))
    assert ALICE not in repr(box.erase("latest", dry_run=True, id=1))


@pytest.mark.all
def test_privileges(open_box, roles):  # noqa: F811
    box, warehouse = delivering(open_box, copied(LATEST), copied(DERIVED))
    spec = box.spec = box.spec.model_copy(
        update={"source": box.spec.source.model_copy(update={"tombstones": "delete"})}
    )
    migrate(roles.url(roles.owner), [spec], opener=lambda _: box._open)
    with Ledger(roles.url(roles.owner)) as owner, owner.begin() as conn:
        grant(conn, [spec], roles.pipeline, roles.reader)
    box.url = roles.url(roles.pipeline)
    with Ledger(box.url) as box._ledger:
        for records in (RECORDS, [order(4, ALICE)], [Record(None, key=4)]):
            box.commit(records)
        box.expire(1)
        box.follow(box.erase_records(customer=ALICE).problems)
        assert not box.pending() and not box.tables_with(ALICE) and not warehouse.tables_with(ALICE)


def test_recomputed_totals_still_await_a_commit(open_box):
    box, warehouse = delivering(open_box, LATEST, copied(DERIVED))
    box.commit(RECORDS)
    box.deploy(spec_of(LATEST, copied(DERIVED.model_copy(update={"count": "n"}))))
    box.expire(1)
    box.erase("latest", id=1)
    box.maintain()
    with pytest.raises(TotalsUndelivered):
        check_idle(box.ledger, box.spec)
    box.commit([order(4, BOB)])
    assert warehouse.query("select n from copy_of_derived order by customer") == [{"n": 2}, {"n": 1}]
    assert not box.pending() and not box.tables_with(ALICE) and not faults(box)
