"""Run with an earlier release: migrates, and loads each named pipeline's topic."""

import sys
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from time import time_ns

from ratchet import Pipeline
from ratchet.source.kafka import Kafka
from ratchet.spec.loading import load_pipeline
from ratchet.testing import Record, Sandbox
from tests.upgrade.format2.tasks import command, ratchet


def load(spec: Pipeline) -> None:
    """Do a pipeline's pending work with its real ledger and topic. The sandbox's job takes the place of Spark."""
    with command.ledger_of_environment() as ledger, Kafka(command.kafka_properties()) as kafka:
        offsets, box = kafka.offsets(spec.source), Sandbox(spec)
        polls = kafka._committed(offsets.range(0, offsets.beginning[0], offsets.stable[0]))
        box._records = {
            each.offset: Record(each.value, each.key, timestamp=datetime.fromtimestamp(each.timestamp / 1000, UTC))
            for polled in polls
            for each in polled
        }
        box._partitions, box._runs = [0] * offsets.stable[0], count(time_ns())
        box.spec, box.url, box._ledger = spec, ledger.url, ledger
        box._topic = lambda *arguments: kafka.offsets(spec.source, *arguments)
        box._run_all()


if __name__ == "__main__":
    assert Path(command.__file__).is_relative_to(Path.cwd()), "the current code was imported instead of the release"
    ratchet("migrate")
    for pipeline in sys.argv[1:]:
        load(load_pipeline(pipeline))
