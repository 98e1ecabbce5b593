"""One record that a sink or destination cannot hold, between two good ones, through Airflow."""

import json
import random
import string

import psycopg
import pyarrow.dataset as ds
import pytest
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from kafka import KafkaProducer
from psycopg import sql

from tests.until import until

from .line import Line

pytestmark = [pytest.mark.all, pytest.mark.timeout(900)]

LIMIT = 4_000_000


@pytest.fixture
def stack(whole):
    return whole[0]


@pytest.fixture
def line(whole, name):
    stack, holds = whole
    with Line(name, stack.ledger_url, stack.kafka, stack.airflow_url, holds) as line:
        line.reset()
        yield line


def publish(stack, line, column, *values):
    """Publish a record for each value, with its offset as its id. None omits the column."""
    servers = stack.kafka["bootstrap.servers"]
    producer = KafkaProducer(bootstrap_servers=servers, compression_type="gzip", max_request_size=LIMIT)
    for offset, value in enumerate(values, line.end()):
        record = {"id": offset} | ({} if value is None else {column: value})
        producer.send(line.name, json.dumps(record).encode()).get(60)
    producer.close()


def query(stack, statement, *parameters):
    with psycopg.connect(stack.ledger_url) as conn:
        return conn.execute(statement, parameters).fetchall()


def rows(stack, line, column):
    names = sql.Identifier(column), sql.Identifier(f"{line.name}_rows")
    return query(stack, sql.SQL("select id, {} from {} order by id").format(*names))


def commit_around_bad_record(stack, line, column, first, bad, last):
    """Check that one run commits the good records and one dead letter, and return the dead letter's error."""
    publish(stack, line, column, first, bad, last)
    assert line.ended(line.trigger(), 300) == "success"
    assert rows(stack, line, column) == [(0, first), (2, last)]
    letters = query(stack, 'select "offset", value, error from ratchet.dead_letters where pipeline = %s', line.name)
    ((offset, value, error),) = letters
    assert (offset, json.loads(value).get(column)) == (1, bad)
    return error


@pytest.mark.parametrize(
    ("name", "column", "values"),
    [
        pytest.param("long_key", "url", ("a", "".join(random.Random(1).choices(string.ascii_letters, k=4000)), "b")),
        pytest.param("required", "n", (1, None, 3)),
    ],
)
def test_a_row_that_the_sink_cannot_hold_is_a_dead_letter(stack, line, column, values):
    error = commit_around_bad_record(stack, line, column, *values)
    assert error.startswith(f"sink '{line.name}_rows' cannot hold the row: ")


@pytest.mark.parametrize("name", ["partitioned"])
def test_an_empty_partition_value_does_not_block_later_commits(stack, line):
    directory = line.holds / line.name
    error = commit_around_bad_record(stack, line, "name", "a", "", "b")
    assert error.startswith(f"destination files:{directory} cannot hold the row: ")
    publish(stack, line, "name", "c")
    assert line.ended(line.trigger(), 300) == "success"
    files = ds.dataset(directory / "data", partitioning="hive").to_table(["id", "name"])
    assert files.sort_by("id").to_pydict() == {"id": [0, 2, 3], "name": ["a", "b", "c"]}
    line.is_whole()


@pytest.mark.parametrize("name", ["large"])
def test_a_large_record_is_released_after_the_topics_limit_is_raised(stack, line):
    def delivered():
        return [tuple(json.loads(value).values()) for *_, value in line.topic("large-out")]

    text = "x" * 2_000_000
    line.create_topic("large-out")
    error = commit_around_bad_record(stack, line, "body", "a", text, "b")
    assert error.startswith("destination kafka:large-out cannot hold the row: ")
    assert delivered() == [(0, "a"), (2, "b")]

    admin = AdminClient(dict(stack.kafka))
    entry = ConfigEntry("max.message.bytes", str(LIMIT), incremental_operation=AlterConfigOpType.SET)
    topic = ConfigResource("topic", "large-out", incremental_configs=[entry])
    admin.incremental_alter_configs([topic])[topic].result(60)
    until(
        "the limit is raised",
        lambda: admin.describe_configs([topic])[topic].result(60)[entry.name].value == entry.value,
    )
    kafka = {"RATCHET_KAFKA": json.dumps(stack.kafka)}
    line.command("release", line.name, "--reason", "the limit was raised", env=kafka)
    assert line.ended(line.trigger(), 300) == "success"
    assert not line.dead_letters()
    assert delivered() == [(0, "a"), (2, "b"), (1, text)]
    assert rows(stack, line, "body") == sorted(delivered())
    line.command("verify", line.name, "--destinations", env=kafka)


@pytest.mark.parametrize("name", ["halting"])
def test_without_the_option_the_pipeline_halts_before_the_vote(stack, line):
    publish(stack, line, "name", "a", "", "b")
    run = line.trigger()
    assert line.ended(run, 300) == "failed" and line.tried(run, "process") == [1]
    transaction = line.transaction(run)
    assert transaction.halted_at is not None and transaction.prepared_at is None
    assert query(stack, "select sinks from ratchet.slices where pipeline = %s", line.name) == [(None,)]
    assert rows(stack, line, "name") == [] and not line.dead_letters()
    assert not list((line.holds / line.name).rglob("*.parquet"))
    for output in (line.last_log(run, "process"), " ".join(line.command("status", line.name).split())):
        assert "halting-0 offset 1" in output and "on_bad_row=" in output
