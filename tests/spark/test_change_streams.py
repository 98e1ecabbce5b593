"""Filters and rejected changes in real jobs, whose slices see only a part of their transaction."""

import json

import psycopg
import pytest

from ratchet.errors import UnappliedChange
from ratchet.operate.migrate import migrate
from ratchet.operate.verify import recompute
from ratchet.spark import slice as slices
from tests.ledger.mirrors.test_filters import HISTORY, STREAM, change, spec_of

from .test_cut_logs import drain

pytestmark = pytest.mark.slow


def send(rig, topic, records):
    values, keys = ([json.dumps(getattr(each, part)).encode() for each in records] for part in ("value", "key"))
    rig.send(topic, *values, keys=keys)


@pytest.mark.all
@pytest.mark.parametrize("transform", ["status = 'open'", "open_orders"])
def test_filter_deletes_and_a_later_slice_replaces_a_rejected_change(rig, transform):
    topic = rig.topic()
    spec = spec_of(transform, STREAM.model_copy(update={"name": topic})).model_copy(update={"slice_records": 4})
    send(rig, topic, [change("c", 3, "\0", 1), *HISTORY, change("c", 4, "paid", 40)])
    migrate(rig.ledger.url, [spec])
    drain(rig, spec, "first")
    with psycopg.connect(rig.ledger.url) as conn:
        assert conn.execute("select id, amount_sum from orders, total").fetchall() == [(3, 30)]
    again = recompute(rig.ledger, spec, lambda works: slices.recompute(rig.spark, spec, works, rig.servers))
    assert again.checked and again.faults == ()
    send(rig, topic, [change("c", 5, "\0", 1), *HISTORY, change("c", 5, "open", 1), change("u", 1, "\0", 1)])
    first, second = rig.begin(spec, "second")
    assert rig.run(spec, first).dead_letters == 1
    with pytest.raises(UnappliedChange, match=f"{topic}-0 offset 14 was rejected"):
        rig.run(spec, second)
