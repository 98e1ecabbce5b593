"""The example script that publishes history."""

import json
import subprocess
import sys
from contextlib import closing
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from uuid import uuid4

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from kafka import KafkaConsumer, TopicPartition

from examples.publish_history import main
from ratchet import Append, Json, Pipeline, Topic
from ratchet.testing import Sandbox
from tests.unit.test_docs import ROOT

pytestmark = pytest.mark.all
START = datetime(2019, 3, 1, tzinfo=UTC)
AMOUNT = Decimal("12345678901234567890.12")
KILLED = """
import itertools, os
from examples import publish_history as script

script.BATCH_ROWS, send, calls = 100, script.KafkaProducer.send, itertools.count()
script.KafkaProducer.send = lambda *args, **kwargs: os._exit(9) if next(calls) == 250 else send(*args, **kwargs)
script.main()
"""


@pytest.fixture
def arguments(kafka_properties, tmp_path):
    return [uuid4().hex, "--time", "at", "--kafka", kafka_properties["bootstrap.servers"], "--parquet", str(tmp_path)]


def test_rerun_after_a_crash(arguments, kafka_properties, client, tmp_path, capsys):
    topic, ids = arguments[0], range(399, -1, -1)
    times = pa.array([START + timedelta(hours=n // 3) for n in ids], pa.timestamp("ns"))
    table = pa.table({"id": list(ids), "at": times, "amount": [AMOUNT] * 400})
    pq.write_table(table, tmp_path / "a.parquet")
    assert subprocess.run([sys.executable, "-c", KILLED, *arguments], cwd=ROOT, check=False).returncode == 9
    assert 200 <= client.offsets(topic).stable[0] <= 250
    main(arguments)
    main(arguments)
    assert capsys.readouterr().out.endswith(f"Published 0 rows; {topic} has all 400.\n")
    for changed in (table.slice(1), pa.concat_tables([table, table.slice(399)])):
        pq.write_table(changed, tmp_path / "a.parquet")
        with pytest.raises(SystemExit, match="not the first rows of this input"):
            main(arguments)
    assert client.offsets(topic).stable == {0: 400}
    options = {"auto_offset_reset": "earliest", "consumer_timeout_ms": 30_000}
    with closing(KafkaConsumer(bootstrap_servers=kafka_properties["bootstrap.servers"], **options)) as consumer:
        consumer.assign([TopicPartition(topic, 0)])
        records = [next(consumer) for _ in ids]
    rows = [json.loads(record.value, parse_float=Decimal) for record in records]
    assert sorted((row["id"], row["amount"]) for row in rows) == [(n, AMOUNT) for n in range(400)]
    assert [record.timestamp for record in records] == [(START.timestamp() + n // 3 * 3600) * 1000 for n in range(400)]


@pytest.mark.parametrize(
    ("columns", "message"),
    [
        ({"at": [START, None]}, "null values"),
        ({"at": [START, START.replace(year=1969)]}, "from 1970 on"),
        ({"at": [1]}, "--unit at=millis"),
        ({"at": [START], "x": [float("nan")]}, "NaN"),
        ({"time": [START]}, "has no column at"),
    ],
)
def test_bad_input(arguments, client, tmp_path, columns, message):
    pq.write_table(pa.table(columns), tmp_path / "a.parquet")
    with pytest.raises(SystemExit, match=message):
        main(arguments)
    assert client.offsets(arguments[0]).stable == {0: 0}


def test_texts_from_a_table_fit_a_format_with_epoch_times(arguments, kafka_properties, ledger_url, postgres):
    with psycopg.connect(ledger_url) as conn:
        conn.execute("create table old as values (2, '2026-03-01T23:00:00.0005-05:00'), (1, '2026-03-02T01:30Z')")
        conn.execute("create view history as select column1 as id, column2 as at from old")
    main([*arguments[:5], "--table", "history", "--database", ledger_url, "--unit", "at=millis"])
    options = {"auto_offset_reset": "earliest", "consumer_timeout_ms": 30_000}
    with closing(KafkaConsumer(bootstrap_servers=kafka_properties["bootstrap.servers"], **options)) as consumer:
        consumer.assign([TopicPartition(arguments[0], 0)])
        records = [next(consumer), next(consumer)]
    assert [record.timestamp for record in records] == [1772415000000, 1772424000000]
    source = Topic("t", value=Json("id int, at timestamp(millis)"))
    spec = Pipeline(name="p", source=source, sinks=[Append("rows", columns="id int, at timestamp")])
    with Sandbox(spec, postgres.ledger_url) as box:
        box.commit([record.value for record in records])
        times = [row["at"] for row in box.query("select at from rows order by id")]
    assert times == [datetime(2026, 3, 2, 1, 30, tzinfo=UTC), datetime(2026, 3, 2, 4, 0, 0, 500, tzinfo=UTC)]
