"""The CPU cost of drift detection: `python -m benchmarks.drift`.

The time inside the detector is measured directly, because the difference between two runs is smaller than their noise.
It is divided by the time to decode, checksum and copy the same records into PostgreSQL. That leaves out Kafka, Spark
and Airflow, and so overstates the share of a whole run. The exit status is 1 if it exceeds the target.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from statistics import median
from time import process_time
from unittest.mock import patch

import numpy as np
import psutil
import pyarrow as pa
from sqlalchemy import MetaData, Table

from benchmarks import backlog
from benchmarks.harness.bench import HOME
from benchmarks.harness.runner import Parser
from benchmarks.workloads import wide
from ratchet import Debezium, Json, Topic
from ratchet.dev.stack import Stack
from ratchet.formats.drift import DriftDetector, SamplingDecoder
from ratchet.formats.envelope import Envelope
from ratchet.ledger.connection import Ledger, driver_of
from ratchet.sinks.checksum import batch_checksum
from ratchet.sinks.encoding.binary import encoder_of
from ratchet.sinks.encoding.forms import canonicalize
from ratchet.sinks.types import POSITION, sql_column
from ratchet.source.coalescing import TARGET_BYTES
from ratchet.spark.execution.tally import Tally
from ratchet.spec.source import DeclaredFormat
from ratchet.testing.records import batch_of

TARGET = 0.03
_DETECTION = {
    DriftDetector: ("__init__", "watch", "report"),
    SamplingDecoder: ("sample",),
    Tally: ("opened", "to_json"),
}


def workloads() -> Iterator[tuple[str, DeclaredFormat, list[bytes], int]]:
    """Yield a name, a format, the values of one batch, and the number of batches in a task."""
    row = b'{"id":%d,"account":"a-10919","amount":1000.31,"score":101,"kind":"cash"}'
    narrow = [row % number for number in range(10**6, 10**6 + TARGET_BYTES // 110)]
    orders = [text.encode() for text in wide.Orders(np.arange(TARGET_BYTES // 1100)).to_json().to_pylist()]
    for suffix, more in (("", b"}"), (", 3 undeclared fields", b',"promo":"SPRING","fee":0.25,"geo":{"x":1}}')):
        yield f"JSON{suffix}", Json(backlog.COLUMNS), [value[:-1] + more for value in narrow], 13
        yield f"wide JSON{suffix}", Json(wide.COLUMNS), [value[:-1] + more for value in orders], 10
        events = [b'{"op":"c","after":%b}' % (value[:-1] + more) for value in narrow[:5000]]
        yield f"Debezium{suffix}", Debezium(backlog.COLUMNS), events, 1


def decoding_seconds(topic: Topic, batch: pa.RecordBatch, batches: int) -> tuple[float, float]:
    """Return the CPU time of detection, and that of the remaining decoding."""
    spent: list[float] = []

    def timed(function: Callable[..., object]) -> Callable[..., object]:
        def call(*arguments: object, **options: object) -> object:
            before = process_time()
            result = function(*arguments, **options)
            spent.append(process_time() - before)
            return result

        return call

    with ExitStack() as stack:
        for owner, names in _DETECTION.items():
            for name in names:
                stack.enter_context(patch.object(owner, name, timed(getattr(owner, name))))
        started = process_time()
        envelope, tally = Envelope(topic), Tally()
        for _ in range(batches):
            tally.opened(envelope.open(batch))
        tally.to_json()
        assert tally.found and tally.drift[0].sampled
        return sum(spent), process_time() - started - sum(spent)


def writing_seconds(url: str, topic: Topic, batch: pa.RecordBatch, batches: int) -> float:
    """Return the CPU time of this process and of PostgreSQL's backend."""
    columns = (*topic.columns, *POSITION)
    decoded = pa.table(Envelope(topic).open(batch).rows).select([column.name for column in columns])
    with Ledger(url) as ledger, ledger.unchecked().begin(dry_run=True) as conn:
        Table("written", MetaData(), *map(sql_column, columns)).create(conn)
        backend = psutil.Process(driver_of(conn).info.backend_pid)
        started = process_time() + sum(backend.cpu_times()[:2])
        for _ in range(batches):
            for rows in canonicalize("bench", decoded, columns).to_batches():
                batch_checksum(columns, rows)
                encoder = encoder_of(rows.schema, columns)
                with driver_of(conn).cursor().copy("copy written from stdin (format binary)") as copy:
                    for data in (encoder.write_header(), encoder.write_batch(rows), encoder.finish()):
                        copy.write(data)
        return process_time() + sum(backend.cpu_times()[:2]) - started


def main() -> int:
    runs, costs = Parser(__doc__, runs=11).start().runs, list[float]()
    with Stack(HOME, {"postgres"}, say=lambda _: None) as stack:
        for name, value, values, batches in workloads():
            work = Topic("bench", value=value), batch_of(values), batches
            writing = min(writing_seconds(stack.ledger_url, *work) for _ in range(2))
            added, decoding = map(median, zip(*(decoding_seconds(*work) for _ in range(runs)), strict=True))
            costs.append(added / (decoding + writing))
            print(
                f"{name}: {costs[-1]:+.1%} ({added * 1000:+.1f} ms; decoding {decoding * 1000:.0f} ms, writing "
                f"{writing * 1000:.0f} ms)"
            )
    return int(max(costs) > TARGET)


if __name__ == "__main__":
    sys.exit(main())
