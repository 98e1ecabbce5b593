"""Undeclared key fields, tables of keys and empty ids, on both execution paths."""

import json

import psycopg
import pytest

from ratchet import Debezium, First, Json, KafkaConnect, Pipeline, Sql, Topic, Upsert
from ratchet.errors import UnsortableOrder
from ratchet.operate import verify
from ratchet.operate.migrate import migrate
from ratchet.spark.execution import intake
from ratchet.spark.slice import recompute
from ratchet.spec.pipeline import DEAD_LETTERS
from tests.formats.connect_records import change

from .test_cut_logs import drain

pytestmark = pytest.mark.all


def encoded(values):
    return [json.dumps(value).encode() for value in values]


@pytest.mark.parametrize("transform", [None, Sql(copy="select * from records")])
def test_merged_rows_are_found_by_recomputing_and_separated_in_a_new_sink(rig, monkeypatch, transform):
    def load(name, key, transform=None):
        source = Topic(topic, key=KafkaConnect(key), value=Debezium())
        spec = Pipeline(name=name, source=source, transform=transform, sinks=[Upsert(name, key=key)])
        migrate(rig.ledger.url, [spec])
        drain(rig, spec, name)
        return spec

    def faults(spec):
        return list(
            verify.recompute(rig.ledger, spec, lambda works: recompute(rig.spark, spec, works, rig.servers)).faults
        )

    topic, keys = rig.topic(), [{"id": 1, "shard": "east"}, {"id": 1, "shard": "west"}]
    rig.send(topic, *encoded(map(change, keys)), keys=encoded(keys))
    with monkeypatch.context() as older_decoder:
        older_decoder.setattr(intake, "needs_whole_key", lambda _: False)
        merged = load("copy", "id int", transform)
        assert faults(merged) == []
    assert any("transaction 1" in fault for fault in faults(merged))
    assert faults(load("repaired", "id int, shard string")) == []
    with psycopg.connect(rig.ledger.url) as conn:
        assert conn.execute("select id from copy").fetchall() == [(1,)]
        assert conn.execute("select shard from repaired order by 1").fetchall() == [("east",), ("west",)]


@pytest.mark.parametrize("transform", [None, Sql(events="select event_id from records")])
def test_empty_ids_are_rejected(rig, transform):
    source, sink = Topic(rig.topic(), value=Json("event_id string")), First("events", key="event_id string")
    spec = Pipeline(name="p", source=source, transform=transform, sinks=[sink], on_bad_row="dead_letter")
    rig.send(source.name, *encoded({"event_id": each} for each in ("", "a", "")))
    (work,) = rig.begin(spec)
    assert rig.run(spec, work).sinks["events"].rows == 1
    assert sorted(row["_offset"] for row in rig.written(work, DEAD_LETTERS)) == [0, 2]


@pytest.mark.parametrize("transform", [None, Sql(latest="select * from records")])
def test_numbers_in_a_text_order_are_refused(rig, transform):
    source = Topic(rig.topic(), value=Json("id int, v string"))
    sink = Upsert("latest", key="id int", columns="v string", order="v")
    spec = Pipeline(name="p", source=source, transform=transform, sinks=[sink], on_bad_row="dead_letter")
    rig.send(source.name, *encoded({"id": 1, "v": each} for each in ("9", "10")))
    (work,) = rig.begin(spec)
    with pytest.raises(UnsortableOrder, match="offset 1: sink 'latest': its order v"):
        rig.run(spec, work)
