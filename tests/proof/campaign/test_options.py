"""The campaign's checks of routes, totals and periods accept right results and detect wrong ones."""

from datetime import UTC, datetime, timedelta
from random import Random

import psycopg
import pytest
from psycopg.rows import namedtuple_row

from ratchet.testing import Record, Sandbox
from tests.proof.witness.comparison import compare

from .periods import Snapshot, unannounced, unrestated
from .pipelines import mirror, payments
from .producers import MAKES
from .readers import Reading

pytestmark = pytest.mark.all


def produce(topics, start, count=1000):
    random = Random(start)
    numbered = enumerate(random.choices(topics, k=count), start)
    return [Record(*MAKES[topic](number, random)[:0:-1], topic=topic) for number, topic in numbered]


def differences(box, records, **options):
    faults = []
    for branch in box.spec.branches:
        topic = [(0, n, r.key, r.value) for n, r in enumerate(records) if r.topic == branch.source.name]
        faults += compare(branch, topic, box.url, **options).faults()
    return faults


def read(box, function):
    with psycopg.connect(box.url, row_factory=namedtuple_row) as conn:
        return function(conn)


def torn(box):
    return read(box, lambda conn: Reading(conn, box.spec, Random(1)).faults())


@pytest.mark.parametrize("version", [0, 1])
def test_routes_and_totals(postgres, version):
    with Sandbox(mirror.VERSIONS[version], postgres.ledger_url) as box:
        box.commit(records := produce(box.spec.source.names, version))
        assert differences(box, records) == torn(box) == []
        box.query("update mirror_total set n = n + 1; delete from mirror_owners where n > 2")
        assert {fault.split(": ")[1] for fault in differences(box, records)} == {"mirror_total", "mirror_owners"}
        assert len(torn(box)) == 2
        extra = Record(b'{"v":1}', topic="mirror_orders")
        assert "lost: mirror_rows: partition 0, offset 1000, row 0" in differences(box, [*records, extra])


def test_periods(postgres):
    now = datetime.now(UTC).replace(second=30)

    def is_late(_, offset, outputs):
        return offset >= 1000 and any(row["minute"] < now.timestamp() // 60 for row in outputs.get("payments_rows", ()))

    with Sandbox(payments.PIPELINE, postgres.ledger_url) as box:
        records = produce(["payments"], 0, 2000)
        box.commit(records[:1000])
        closing = box.close_periods(now)
        box.commit(records[1000:])
        assert differences(box, records) and not differences(box, records, is_late=is_late)
        before = read(box, Snapshot.read)
        box.release(2, late=True)
        after = read(box, Snapshot.read)
        assert differences(box, records) == torn(box) == []
        assert unrestated(before, after._replace(events=before.events)) and not unrestated(before, after)
        assert {each.kind for each in unannounced(after.events, [closing])} == {"release"}
        assert not unannounced(after.events, [closing, box.close_periods(now + timedelta(minutes=1))])
