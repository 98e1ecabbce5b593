"""Erased records stay out of replays and previews while Kafka still has them."""

import json
import os
from contextlib import nullcontext

import psycopg
import pytest
from typer.testing import CliRunner

from ratchet import Append, Json, Pipeline, Sql, Topic
from ratchet.cli import app
from ratchet.operate.deletion.erase_records import erase_records
from ratchet.operate.preview_ranges import records_at, without_erased
from ratchet.protocol.commit import commit
from ratchet.source.kafka import Kafka
from ratchet.spark.preview import preview
from ratchet.spark.slice import encode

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


@pytest.mark.all
def test_dry_run_shows_a_changed_lookup(rig, tmp_path, monkeypatch):
    topic, lookup = rig.topic(1), tmp_path / "departments.json"
    rig.send(topic, *(json.dumps({"customer": each}).encode() for each in (1, 17, 2)))
    lookup.write_text('{"department": "old"}')
    spec = Pipeline(
        name="shop",
        source=Topic(topic, value=Json("customer int")),
        transform=f"{__name__}:with_department",
        sinks=[Append(SINK, columns="customer int, department string")],
        keep_records="forever",
    )
    monkeypatch.setenv("DEPARTMENTS", str(lookup))
    for work in rig.begin(spec, "load"):
        rig.check(spec, work, rig.run(spec, work))
    commit(rig.ledger, spec, rig.claim)
    lookup.write_text('{"department": "new"}')

    def reprocess(works, take):
        encode(rig.spark, spec, works, servers=rig.servers, take=take)

    monkeypatch.setattr("ratchet.spec.loading.load_pipeline", lambda _: spec)
    monkeypatch.setattr("ratchet.commands.context.ledger_url", lambda: rig.ledger.url)
    monkeypatch.setattr("ratchet.commands.erase.optional_spark_url", lambda: "the rig's session")
    monkeypatch.setattr("ratchet.commands.replay_preview.servers", lambda _: rig.servers)
    monkeypatch.setattr("ratchet.operate.replays.preview.spark_reprocessor", lambda *_: nullcontext(reprocess))
    arguments = ["erase", "shop", "kept_records", "customer=17", "--reason", "a request", "--dry-run"]
    result = CliRunner().invoke(app, arguments, catch_exceptions=False)
    assert result.exit_code == 0 and "3 rows would change: 1 removed, 2 changed" in result.stdout


def with_department(records):
    return {SINK: records.crossJoin(records.sparkSession.read.json(os.environ["DEPARTMENTS"]))}
