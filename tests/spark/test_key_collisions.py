"""Spark's votes let a commit tell keys apart that differ only in nanoseconds."""

import pytest

from ratchet import Json, Pipeline, Topic, Upsert
from ratchet.errors import Refused
from ratchet.operate.migrate import migrate

from .routed import drain, query


@pytest.mark.all
@pytest.mark.parametrize("partition", [0, 1])
def test_collision_between_slices_or_partitions(rig, partition):
    topic = rig.topic(2)
    source = Topic(topic, key="at timestamp(nanos)", value=Json("v int"))
    sinks = [Upsert("ticks", key="at timestamp", columns="v int", order="v")]
    spec = Pipeline(name="ticks", source=source, sinks=sinks, max_records=10, slice_records=1)
    migrate(rig.ledger.url, [spec])

    def send(nanos, v, partition=0):
        rig.send(topic, b'{"v": %d}' % v, keys=[b"%d" % (10**18 + nanos)], partition=partition)

    send(100, 1)
    send(100, 2, partition)
    drain(rig, spec)
    send(1100, 3)
    send(1200, 4, partition)
    with pytest.raises(Refused, match="less than a microsecond"):
        drain(rig, spec)
    assert query(rig.ledger.url, "select v from ticks") == [(2,)]
