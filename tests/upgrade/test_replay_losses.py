"""Rows from a release that did not record its formats are replaced only after a check, or with consent."""

from decimal import Decimal
from itertools import count

import pytest

from ratchet import Append, KafkaConnect, Pipeline, Topic
from ratchet.errors import ReplayLoss
from ratchet.ledger.connection import Ledger
from ratchet.testing import Sandbox

from .releases import FORMAT_4, extract, python

COLUMNS, RECORDS = "price decimal(10,2)", [{"price": "BOI="}]
OLD_DEPLOYMENT = f"""
import sys
from ratchet import Append, KafkaConnect, Pipeline, Topic
from ratchet.ledger.connection import Ledger
from ratchet.testing import Sandbox

source = Topic("shop", value=KafkaConnect({COLUMNS!r}))
spec = Pipeline(name="shop", source=source, sinks=[Append("t", columns={COLUMNS!r})])
box = Sandbox(spec)
box.url, box._ledger = sys.argv[1], Ledger(sys.argv[1])
box.deploy(spec)
box.commit({RECORDS})
"""


@pytest.mark.all
@pytest.mark.parametrize("upgrade_first", [False, True])
def test_rename_and_scale_after_an_upgrade(ledger_url, tmp_path, upgrade_first):
    def spec(columns, source="", scales=None, **options):
        topic = Topic("shop", value=KafkaConnect(columns + source, scales=scales or {}))
        return Pipeline(name="shop", source=topic, sinks=[Append("t", columns=columns, **options)])

    python(extract(FORMAT_4, tmp_path, "include/ratchet"), "-c", OLD_DEPLOYMENT, ledger_url)
    box = Sandbox(spec(COLUMNS))
    box.url, box._runs = ledger_url, count(10)
    with Ledger(ledger_url) as box._ledger:
        if upgrade_first:
            box.deploy(spec(COLUMNS))
        box.deploy(spec("cost decimal(10,2)", renamed={"cost": "price"}))
        recorded = box.query("select from ratchet.code_versions join ratchet.transactions using (code_hash)")
        assert len(recorded) == upgrade_first
        box._append(RECORDS)
        with pytest.raises(ReplayLoss, match="from cost or price" if upgrade_first else "is unknown"):
            box.replay(1)
        box.deploy(spec("cost decimal(12,4)", " from cost or price", {"cost": 4}))
        with pytest.raises(ReplayLoss, match="at scale 2" if upgrade_first else "is unknown"):
            box.replay(1)
        box.deploy(spec("cost decimal(12,4)", " from cost or price", {"cost": 2}))
        box.replay(1, accept_loss=not upgrade_first)
        assert box.query("select cost from t") == [{"cost": Decimal("12.5")}] and box.verify() == []
