"""A ledger from before closing periods keeps its work and roles, and its pipeline can start to close them."""

from itertools import count

import pytest

from ratchet.ledger.connection import Ledger
from ratchet.operate.migrate import migrate
from tests.ledger.periods.sales import Shop, at, pipeline, sale, span
from tests.ledger.test_roles import roles as roles

from .releases import extract, python

RELEASE = "6f23c858"
RECORDS = [sale(1, 9), sale(2, 10.5)]
OLD_DEPLOYMENT = f"""
import sys
from ratchet import Accumulate, Append, Json, Pipeline, Topic
from ratchet.ledger.connection import Ledger
from ratchet.operate import replay
from ratchet.operate.migrate import migrate
from ratchet.testing import Sandbox

columns = "id int not null, at timestamp not null"
sinks = [Append("sales", columns=columns), Accumulate("totals", key="at timestamp", count="n")]
spec = Pipeline(name="sales", source=Topic("sales", value=Json(columns)), sinks=sinks)
box = Sandbox(spec)
box.spec, box.url, box._ledger = spec, sys.argv[1], Ledger(sys.argv[1])
migrate(box.url, [spec], *sys.argv[2:])
box.commit({RECORDS})
replay.ask(box._ledger, spec, 1, 1, "queued before the upgrade", "operator")
print(spec.code_hash)
"""


@pytest.mark.all
def test_upgrade_needs_no_new_grants(roles, tmp_path):
    owner, tree = roles.url(roles.owner), extract(RELEASE, tmp_path, "include/ratchet")
    output = python(tree, "-c", OLD_DEPLOYMENT, owner, roles.pipeline, roles.reader)
    assert output.split()[-1] == pipeline(close=None).code_hash
    # The unchanged spec comes first, so that the queued replay knows its format.
    assert migrate(owner, [pipeline(close=None)]).before == "0009_chunks"
    migrate(owner, [pipeline()])
    shop = Shop(pipeline())
    shop.spec, shop.url, shop._runs = pipeline(), roles.url(roles.pipeline), count(10)
    shop._topics = ["sales"]
    shop.produce(*RECORDS)
    with Ledger(shop.url) as shop._ledger:
        assert shop.close_periods(at(10.25))["closed"] == span(None, 10)
        shop.commit([sale(3, 9)])
        assert shop.ids() == [1, 2] and shop.close_periods(at(10.25))["restated"] == span(None, 10)
        shop.release(2, late=True)
        assert shop.ids() == [1, 2, 3] and shop.verify() == []
    assert not roles.is_refused(roles.reader, "select from ratchet.periods, ratchet.period_events")
    assert roles.is_refused(roles.reader, "update ratchet.periods set closed_until = null")
    assert roles.is_refused(roles.pipeline, "delete from ratchet.period_events")
