"""`ratchet migrate` refuses a sum that would omit the records which its row has already counted."""

import random

import pytest

from ratchet import Accumulate, Json, Pipeline, Topic
from ratchet.testing import Sandbox
from tests.ledger.running import here

COUNT, SUM = Accumulate("totals", count="n"), Accumulate("totals", count="n", sum="amount int")


def shop(*sinks):
    return Pipeline(name="shop", source=Topic("t", value=Json("amount int")), sinks=sinks)


@pytest.fixture
def box(postgres):
    with Sandbox(shop(COUNT), postgres.ledger_url) as box:
        yield box


@pytest.fixture
def migrate(box, monkeypatch):
    def migrate(spec, *flags):
        monkeypatch.setattr("ratchet.spec.loading.load_pipeline", lambda _: spec)
        code, _, errors = here(["migrate", "shop", *flags], {"RATCHET_LEDGER_URL": box.url})
        if code == 0:
            box.deploy(spec)
        return errors if code else None

    return migrate


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("table", ["amounts", "totals"])
def test_both_remedies_give_the_whole_sum(box, migrate, table):
    box.commit([{"amount": 10}])
    assert "amount_sum would cover only later transactions" in migrate(shop(SUM))
    assert [list(row) for row in box.query("table totals")] == [["n", "_all", "_txid"]]
    if table == "amounts":
        assert migrate(shop(COUNT, SUM.model_copy(update={"name": table}))) is None
    else:
        assert migrate(shop(SUM), "--accept-partial") is None
    box.commit([{"amount": 20}])
    box.replay(1)
    assert box.query(f"select n, amount_sum from {table}") == [{"n": 2, "amount_sum": 30}]  # noqa: S608


@pytest.mark.slow
def test_an_empty_sink_and_a_rename_are_accepted(box, migrate):
    assert migrate(shop(SUM)) is None
    box.commit([{"amount": 10}])
    assert migrate(shop(Accumulate("totals", count="rows", sum="amount int", renamed={"rows": "n"}))) is None


AGGREGATES = {"sum": sum, "min": min, "max": max}


def by_shop(aggregates):
    sink = Accumulate("totals", key="shop int", count="n", **dict.fromkeys(aggregates, "amount int"))
    return Pipeline(name="shop", source=Topic("t", value=Json("shop int, amount int")), sinks=[sink])


@pytest.mark.all
@pytest.mark.parametrize("seed", range(3))
def test_added_aggregates_cover_what_was_loaded_since(box, migrate, seed):
    generator, declared, transactions = random.Random(seed), [], {}
    pending = generator.sample(sorted(AGGREGATES), 3)
    assert migrate(by_shop(declared)) is None

    def commit():
        records = [{"shop": generator.randint(1, 3), "amount": generator.randint(-50, 50)} for _ in range(3)]
        transactions[box.commit(records)] = records, {*declared}

    def add():
        if pending:
            spec = by_shop([*declared, pending[-1]])
            assert "--accept-partial" in migrate(spec)
            check()
            assert migrate(spec, "--accept-partial") is None
            declared.append(pending.pop())

    def replay(txid=None):
        box.replay(txid := txid or generator.choice([*transactions]))
        transactions[txid][1].update(declared)

    def check():
        loaded = [(record, covering) for records, covering in transactions.values() for record in records]
        rows = box.query("table totals")
        assert {row["shop"] for row in rows} == {record["shop"] for record, _ in loaded}
        for row in rows:
            own = [(record["amount"], covering) for record, covering in loaded if record["shop"] == row["shop"]]
            assert row["n"] == len(own)
            for name in declared:
                amounts = [amount for amount, covering in own if name in covering]
                assert row[f"amount_{name}"] == (AGGREGATES[name](amounts) if amounts else None)
        faults = box.verify()
        assert all("partial totals" in each for each in faults)
        partial = {name for name in declared if any(name not in covering for _, covering in loaded)}
        assert {name for name in AGGREGATES if f"amount_{name}" in str(faults)} == partial

    for step in [commit, add, *generator.choices([commit, add, replay], [2, 1, 3], k=10)]:
        step()
        check()
    for txid in generator.sample([*transactions], len(transactions)):
        replay(txid)
    check()
