"""A correction writes only the rows of its own records and keys."""

import pytest

from ratchet import Accumulate, Debezium, DeltaLake, First, Pipeline, Topic, Upsert
from ratchet.operate.delivery.destinations import How, attach, detach
from ratchet.testing import Record
from tests.ledger.corrections.shop import ANN, BOB, COLUMNS, SINKS, declare, order

pytestmark = pytest.mark.slow

TOTALS = Accumulate("totals", of="firsts", key="customer string", sum="amount bigint", max="amount bigint", count="n")
# Keys 1 and 3 have two records each, so one of the two is only in a row chunk.
ORDERS = [order(1, ANN, 1, 1), order(1, BOB, 2, 2), order(2, BOB, 2, 4), order(3, BOB, 2, 8), order(3, BOB, 3, 16)]


def rows(box, sink):
    return [(row["id"], row["amount"]) for row in box.query(f"select id, amount from {sink} order by 1")]  # noqa: S608


def versions(box):
    """Return the physical identity of the rows of keys 2 and 3."""
    tables = ("firsts", "latest", 'ratchet_delta."public.firsts"', 'ratchet_delta."public.latest"')
    return [box.query(f"select id, xmin::text from {table} where id > 1 order by 1") for table in tables]  # noqa: S608


def test_erasure_promotes_the_runner_up_and_leaves_the_other_keys(shop):
    box = shop(ORDERS, declare([SINKS[1], SINKS[2], TOTALS]))
    before = versions(box)
    box.erase_records(customer=ANN)
    box.commit()
    assert rows(box, "firsts") == [(1, 2), (2, 4), (3, 8)] and rows(box, "latest") == [(1, 2), (2, 4), (3, 16)]
    assert box.totals() == {BOB: 14} and box.verify() == []
    assert versions(box) == before


def test_rows_that_lose_remain_for_later_corrections(shop):
    box = shop(ORDERS, declare([SINKS[1], SINKS[2], TOTALS]))
    before = versions(box)
    box.correct(1)
    assert rows(box, "firsts") == [(1, 2), (2, 4), (3, 8)] and versions(box) == before
    box.erase_records(amount="8")
    box.commit()
    assert rows(box, "firsts") == [(1, 2), (2, 4), (3, 16)]
    assert box.totals() == {ANN: 2, BOB: 20} and box.verify() == []


@pytest.mark.parametrize("columns", ["customer string", "customer string, tags array<int>"])
def test_mirror_has_each_row_once_after_erasures(shop, columns):
    source = Topic("t", key="id int not null", value=Debezium(columns))
    sinks = [Upsert("latest", key="id int not null", columns=columns)]
    spec = Pipeline(name="shop", source=source, sinks=sinks, keep_records="forever")
    events = ({"op": "c", "after": {"customer": name, "tags": [1]}} for name in (ANN, BOB, "another"))
    box = shop([Record(event, key=key) for key, event in enumerate(events)], spec)
    for customer in (ANN, BOB):
        box.erase_records(customer=customer)
        box.commit()
    assert box.query('select id from ratchet_delta."public.latest"') == [{"id": 2}] and box.verify() == []


@pytest.mark.parametrize("kind", [First, Upsert])
def test_copy_that_lacks_the_load_gets_all_its_rows(shop, tmp_path, kind):
    sink = kind("latest", key="id int not null", columns=COLUMNS, to=DeltaLake(str(tmp_path / "latest")))
    box = shop([order(9, BOB, 9)], declare([sink]), deliver=True)
    detach(box.ledger, "shop", sink.destinations[0].address, "a test", "me")
    box.commit([order(1, ANN, 1, 1), order(2, BOB, 2, 4)])
    box.rate = 10
    assert not box.ask(1).problems
    box.commit()
    attach(box.ledger, box.spec, sink.destinations[0].address, How.ON, "a test", "me", box._open)
    assert sorted((row["id"], row["amount"]) for row in box.delivered("latest")) == [(1, 10), (2, 8), (9, 10)]
