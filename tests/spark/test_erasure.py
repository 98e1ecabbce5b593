"""Erased records stay out of replays and previews while Kafka still has them."""

import json

import psycopg
import pytest

from ratchet import Append, Json, Pipeline, Sql, Topic
from ratchet.operate.deletion.erase_records import erase_records
from ratchet.operate.preview_ranges import records_at, without_erased
from ratchet.protocol.commit import commit
from ratchet.source.kafka import Kafka
from ratchet.spark.preview import preview

from .rig import SINK


@pytest.mark.all
@pytest.mark.parametrize("transform", [None, Sql(rows="select customer from records")], ids=["worker", "frames"])
def test_erased_records_stay_out(rig, transform):
    topic = rig.topic(2)
    for partition, customers in enumerate([(1, 17, 1), (17, 1)]):
        rig.send(topic, *(json.dumps({"customer": each}).encode() for each in customers), partition=partition)
    source, sinks = Topic(topic, value=Json("customer int")), [Append(SINK, columns="customer int")]
    spec = Pipeline(name="shop", source=source, transform=transform, sinks=sinks, keep_records="forever")

    def run(name):
        for work in rig.begin(spec, name):
            rig.check(spec, work, rig.run(spec, work))
        commit(rig.ledger, spec, rig.claim)
        with psycopg.connect(rig.ledger.url) as conn:
            return [customer for (customer,) in conn.execute("select customer from rows")]

    run("load")
    erase_records(rig.ledger, spec, {"customer": "17"}, "a request", "test")
    assert run("replay") == [1, 1, 1]
    with Kafka(rig.servers.kafka) as kafka, rig.ledger.snapshot() as conn:
        work = without_erased(conn, records_at(spec, kafka.offsets(source), 0, 0, 10))
    assert [row["_offset"] for row in preview(spec, work, rig.servers, rig.spark).sinks[SINK]] == [0, 2]
    erase_records(rig.ledger, spec, {"customer": "1"}, "a request", "test")
    assert run("empty replay") == []
