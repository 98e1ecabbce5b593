"""The edits that name a total's input keep the loaded rows."""

import pytest

from ratchet import Accumulate, First, Json, Pipeline, Topic
from ratchet.operate.migrate import migrate
from ratchet.testing import Sandbox

PAYMENT = {"id": 1, "amount": 10}


def payments(parent, of):
    sinks = [First(parent, key="id int", columns="amount int"), Accumulate("totals", of=of, sum="amount int")]
    return Pipeline(name="p", source=Topic("t", value=Json("id int, amount int")), sinks=sinks)


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@pytest.mark.parametrize(("parent", "of"), [("payments", "records"), ("records", "topic:records")])
def test_of_records_continues_the_totals(postgres, parent, of):
    earlier = payments(parent, None)
    with Sandbox(earlier.model_copy(update={"sinks": earlier.sinks[:1]}), postgres.ledger_url) as box:
        # An earlier release has deployed the totals without `of`.
        box.spec = box.spec.model_copy(update={"sinks": earlier.sinks})
        migrate(box.url, [box.spec])
        box.commit([PAYMENT])
        box.deploy(payments(parent, of))
        box.commit([PAYMENT])
        assert box.query("select amount_sum from totals") == [{"amount_sum": 20}] and box.verify() == []


@pytest.mark.slow
def test_totals_of_a_sink_named_records(postgres):
    with Sandbox(payments("records", "sink:records"), postgres.ledger_url) as box:
        box.commit([PAYMENT])
        box.commit([PAYMENT, PAYMENT | {"id": 2}])
        assert box.query("select amount_sum from totals") == [{"amount_sum": 20}] and box.verify() == []
