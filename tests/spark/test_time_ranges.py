"""Every execution path and reader reports the timestamps of all records that it read."""

from datetime import UTC, datetime

import pyarrow as pa
import pyarrow.compute as pc
import pytest
from kafka import KafkaProducer

from ratchet import Append

from .rig import SINK, spec_of

pytestmark = pytest.mark.all


def tables(records: pa.Table) -> dict[str, pa.Table]:
    return {SINK: records.filter(pc.field("a") > 0)}


def frames(records):
    return {SINK: records.where("a > 0")}


@pytest.mark.parametrize("reader", ["columnar", "spark"])
@pytest.mark.parametrize("transform", [tables, frames])
def test_range_includes_rejected_and_filtered_records(rig, transform, reader):
    topic = rig.topic(2)
    now = int(datetime.now(UTC).timestamp())
    records = [(0, b'{"a": 1}', -50), (0, b"broken", -900), (0, b'{"a": 2}', -70), (1, b'{"a": 0}', 60)]
    producer = KafkaProducer(bootstrap_servers=rig.kafka["bootstrap.servers"])
    for partition, value, seconds in [*records, (1, b'{"a": 3}', -10)]:
        producer.send(topic, value, partition=partition, timestamp_ms=(now + seconds) * 1000).get(30)
    producer.close()
    spec = spec_of(topic, transform, reader=reader, max_records=100, slice_records=4)
    for work in rig.begin(spec):
        rig.check(spec, work, rig.run(spec, work))
    with rig.ledger.begin() as conn:
        stored = conn.exec_driver_sql("select earliest, latest from ratchet.time_ranges").one()
    assert [each.timestamp() - now for each in stored] == [-900, 60]


@pytest.mark.parametrize(
    ("transform", "reader", "keep"), [(tables, "spark", None), (frames, "columnar", None), (frames, "spark", "forever")]
)
def test_votes_have_event_times(rig, transform, reader, keep):
    topic, now = rig.topic(2), int(datetime.now(UTC).timestamp())
    producer = KafkaProducer(bootstrap_servers=rig.kafka["bootstrap.servers"])
    for n, value in enumerate([b'{"a": 1, "at": -5}', b"broken", b'{"a": 2}', b'{"a": 0, "at": 7}']):
        producer.send(topic, value, partition=n % 2, timestamp_ms=(now + n) * 1000).get(30)
    producer.close()
    options = {"reader": reader, "event_time": "at", "keep_records": keep}
    spec = spec_of(topic, transform, "a int, at timestamp(seconds)", [Append(SINK, columns="a int")], **options)
    (work,) = rig.begin(spec)
    spans = rig.run(spec, work).event_times["spans"]
    assert [(first / 1e6, last / 1e6) for first, last in spans] == [(-5, 7), (now + 1, now + 2)]
