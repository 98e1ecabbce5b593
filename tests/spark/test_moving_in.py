"""Follows the Kafka Connect guide, and reloads a route, with Kafka, Spark and PostgreSQL."""

import re
import shlex
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from uuid import uuid4

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from examples import publish_history
from ratchet import Append, Json, Pipeline, Route, Topic
from ratchet.operate.migrate import migrate
from ratchet.operate.periods import closing
from ratchet.operate.preview_ranges import records_at
from ratchet.operate.replays import release, replay
from ratchet.operate.snapshot.status import status
from ratchet.protocol.offsets import sink_starts
from ratchet.spark.preview import preview
from tests.kafka.groups import member
from tests.ledger.guides.example import blocks_of, output_of

from .routed import drain, faults, query

pytestmark = pytest.mark.all
PAGE = "kafka-connect.md"
NOW, MIDNIGHT = datetime(2026, 3, 3, 7, tzinfo=UTC), datetime(2026, 3, 3, tzinfo=UTC)


@pytest.mark.parametrize(("source", "closed_first"), [("--table", False), ("--parquet", True)])
def test_guide(rig, tmp_path, source, closed_first):
    first, records, totals, before = blocks_of(PAGE)
    old_table, commands, second, _, after = blocks_of(PAGE, "## Load older history")[:5]
    url, live, history = rig.ledger.url, rig.topic(2), uuid4().hex

    def deploy(block, topics):
        text = re.sub(r"Topic\(.*, value", f"Topic({topics!r}, value", block.text)
        spec = block._replace(text=text.replace("connect-payments", f"connect-{live}")).spec()
        migrate(url, [spec])
        return spec

    def close():
        return closing.advance(rig.ledger, spec, partial(rig.client.offsets, spec.source), NOW).closed_until

    rig.send(live, b'{"id": 2, "paid_at": "2026-03-02T08:00:00Z", "amount": 20.00}')
    with member(rig.kafka, f"connect-{live}", [live], 1):
        for number, line in enumerate(records.text.splitlines()):
            rig.send(live, line.encode(), partition=number % 2)
    drain(rig, deploy(first, live))
    assert output_of(url, totals.text) == before.table()
    if closed_first:
        spec = deploy(second, live)
        assert close() == MIDNIGHT

    query(url, old_table.text)
    rows = list(publish_history.table_rows(url, "old_payments", "id"))
    pq.write_table(pa.Table.from_pylist(rows[::-1]), tmp_path / "old.parquet")
    (command,) = (line for line in commands.text.splitlines() if source in line)
    values = {"$BROKERS": rig.kafka["bootstrap.servers"], "$DATABASE": url, "exported/": str(tmp_path)}
    for _ in range(2):
        publish_history.main([history, *(values.get(word, word) for word in shlex.split(command)[3:])])
    spec = deploy(second, [live, history])
    assert close() == (MIDNIGHT if closed_first else None)
    drain(rig, spec)
    if closed_first:
        assert "3 unreleased dead letters" in status(rig.ledger, "payments").dead_letters.describe("payments")
        release.ask(rig.ledger, spec, 2, 2, "", "imported history", "a test", late=True)
        drain(rig, spec)
    assert close() == MIDNIGHT
    assert output_of(url, totals.text) == after.table()
    assert status(rig.ledger, "payments").dead_letters is None and faults(rig, spec) == []
    restated = output_of(url, "select from_time::date from ratchet.period_events where kind <> 'close' order by 1")
    assert restated[1:] == ([["2025-11-30"], ["2026-03-02"]] if closed_first else [])


@pytest.mark.parametrize("reader", ["columnar", "spark"])
def test_reload(rig, reader):
    other, topic = sorted([rig.topic(2), rig.topic(2)])

    def deploy(begin, *sinks):
        routes = [
            Route(
                Topic(name, value=Json("n int"), begin=rule, reader=reader),
                sinks=[Append(each, columns="n int") for each in names],
            )
            for name, rule, names in ((other, "earliest", ["other"]), (topic, begin, sinks))
        ]
        spec = Pipeline(name="p", routes=routes)
        migrate(rig.ledger.url, [spec])
        return spec

    rig.send(other, b'{"n": 0}')
    rig.send(topic, b'{"n": 1}', b'{"n": 2}')
    rig.send(topic, b"bad", b'{"n": 3}', b'{"n": 4}', partition=1)
    drain(rig, deploy("earliest", "v1"))
    deploy({0: 0, 1: 1}, "v2")
    spec = deploy({0: 1, 1: 2}, "v2", "v3")
    replay.ask(rig.ledger, spec, 1, 1, "reload", "a test")
    drain(rig, spec)
    for table, expected in {"other": [0], "v2": [1, 2, 3, 4], "v3": [2, 4]}.items():
        assert query(rig.ledger.url, f"select array_agg(n order by n) from {table}") == [(expected,)]  # noqa: S608
    assert faults(rig, spec, recomputed=True) == []
    work = records_at(spec, rig.client.offsets(spec.source), 1, 0, 10, topic)
    with rig.ledger.snapshot() as conn:
        work = replace(work, sink_starts=sink_starts.for_logs(conn, spec, work.topics))
    sinks = preview(spec, work, rig.servers, rig.spark).sinks
    assert {name: [row["n"] for row in rows] for name, rows in sinks.items() if rows} == {"v2": [3, 4], "v3": [4]}
