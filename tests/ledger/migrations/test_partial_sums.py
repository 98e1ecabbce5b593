"""`ratchet migrate` refuses a sum that would omit the records which its row has already counted."""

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


def test_an_empty_sink_and_a_rename_are_accepted(box, migrate):
    assert migrate(shop(SUM)) is None
    box.commit([{"amount": 10}])
    assert migrate(shop(Accumulate("totals", count="rows", sum="amount int", renamed={"rows": "n"}))) is None
