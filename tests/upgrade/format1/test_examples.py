"""The example specs of format 1 continue after the upgrade and its edit of their import, on real Kafka and Spark."""

import json
import sys
from contextlib import closing
from pathlib import Path

import pytest
from kafka import KafkaProducer

from ratchet.dev.stack import Stack
from ratchet.source.kafka import Kafka
from tests.upgrade import releases

from .conftest import Database

FLIGHT = {"month": 1, "time_hour": "2013-01-01T10:00:00Z", "carrier": "UA", "origin": "EWR", "dest": "IAH"}


def publish(properties):
    """Send 60 records to each topic. Every tenth is a malformed flight, or an aircraft's tombstone."""
    with Kafka(properties) as kafka:
        settings = {"num_partitions": 2, "replication_factor": 1}
        kafka.admin.create_topics({"flights": settings, "planes": settings})
    with closing(KafkaProducer(bootstrap_servers=properties["bootstrap.servers"], acks="all")) as producer:
        for n in range(60):
            flight = json.dumps({**FLIGHT, "flight": n, "minute": n, "dep_delay": n, "tailnum": f"N{n % 2}"}).encode()
            producer.send("flights", flight if n % 10 else b"{\xff", partition=n % 2, headers=[("trace", b"\0")])
            producer.send("planes", b'{"seats": %d}' % n if n % 10 else None, b"N%d" % (n % 44), partition=n % 2)
        producer.flush()


@pytest.mark.all
@pytest.mark.timeout(1200)
def test_the_example_pipelines_continue_after_the_upgrade(old_tree, ledger_url, scratch, tmp_path):
    project = releases.extract(releases.FORMAT_1, tmp_path, "include/pipelines", "jobs")
    for spec in project.glob("include/pipelines/*.py"):
        spec.write_text(spec.read_text().replace("from ratchet.pipeline import", "from ratchet import"))
    jars = ",".join(map(str, (releases.CHECKOUT / ".jars/spark").glob("*.jar")))
    options = "--master local[1] --conf spark.ui.enabled=false --conf spark.sql.shuffle.partitions=1"
    environment = {
        "RATCHET_LEDGER_URL": ledger_url,
        "SPARK_LOCAL_IP": "127.0.0.1",
        "PYSPARK_PYTHON": sys.executable,
        "PYSPARK_SUBMIT_ARGS": f"{options} --driver-java-options -XX:TieredStopAtLevel=1 --jars {jars} pyspark-shell",
    }

    def ratchet(tree, *arguments):
        return releases.python(tree, "-m", "ratchet", *arguments, **environment)

    # The topics' names are fixed, so they need a broker of their own.
    with Stack(scratch / "format1", {"kafka"}) as stack:
        publish(stack.kafka)
        run = Path(__file__).with_name("run_examples.py"), ledger_url, stack.kafka["bootstrap.servers"]
        ratchet(old_tree, "migrate")
        releases.python(old_tree, *run, "first:0", "prepared:0", **environment)
        assert "upgraded from 0001 " in ratchet(project, "migrate")
        for name in ("flights", "aircraft"):
            ratchet(project, "verify", name)
        # Format 1 recorded no formats, so its rows are replaced only with the operator's consent.
        releases.python(project, *run, "adopting:0", "new:0", **environment)
        for name in ("flights", "aircraft"):
            ratchet(project, "replay", name, "--stale", "--accept-loss", "--reason", "upgraded")
        releases.python(project, *run, "replay:0", **environment)
    for name in ("flights", "aircraft"):
        ratchet(project, "verify", name)

    good = [n for n in range(60) if n % 10]
    for query, rows in {
        "select flight from flights": [(n,) for n in good],
        "select delay_sum, departures from delay_by_carrier_month": [(sum(good), len(good))],
        "select tailnum, flight from last_flight": [("N0", 58), ("N1", 59)],
        "select seats from aircraft": [(n,) for n in good if n >= 16],
        'select "offset" from ratchet.dead_letters': [(n,) for n in range(0, 30, 5)],
        "select txid, state from ratchet.transactions where revision = 1": [(1, "COMMITTED")] * 2,
    }.items():
        assert Database(ledger_url).query(query, None) == sorted(rows, key=repr)
