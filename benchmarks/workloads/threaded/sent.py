"""Delivery with `to=` to a lake table, beside Structured Streaming's own sink for the format."""

from __future__ import annotations

import json
import time
from functools import partial

from pyiceberg.catalog.sql import SqlCatalog

from benchmarks.backlog import COLUMNS, Backlog
from benchmarks.drain import drained
from benchmarks.end_to_end.checks import check_batches
from benchmarks.harness import lakes
from benchmarks.harness.bench import Aim, Bench, Figures, Work
from benchmarks.streaming import Sink
from ratchet import Append, Iceberg
from ratchet.destinations.port import Destination

RATCHET, STREAMING, ALONE = "ratchet", "Structured Streaming", "ratchet, no destination"


def _measure(kind: Sink, bench: Bench) -> Figures:
    contestants = [partial(_ratchet, bench, kind), partial(_alone, bench), partial(_streaming, bench, kind)]
    return bench.alternate(bench.backlog(bench.records), contestants)


def _measure_iceberg(bench: Bench) -> Figures:
    return bench.alternate(bench.backlog(bench.records), [partial(_iceberg, bench), partial(_alone, bench)])


def _alone(bench: Bench, backlog: Backlog) -> dict[str, float]:
    return {ALONE: drained(bench.stack, backlog, Append("bench_sent", columns=COLUMNS))}


def _deliver(bench: Bench, backlog: Backlog, to: Destination, by: str = "") -> float:
    sink = Append("bench_sent", columns=COLUMNS, to=to)
    return drained(bench.stack, backlog, sink, opens=lambda destination, owner: destination.open(owner, by))


def _ratchet(bench: Bench, kind: Sink, backlog: Backlog) -> dict[str, float]:
    folder = lakes.empty(bench.stack.home / "sent")
    seconds = _deliver(bench, backlog, lakes.destination(kind, str(folder)))
    check_batches(kind, lakes.batches(kind, folder), backlog)
    return {RATCHET: seconds}


def _iceberg(bench: Bench, backlog: Backlog) -> dict[str, float]:
    uri = bench.url.replace("postgresql://", "postgresql+psycopg://")
    properties = {"type": "sql", "uri": uri, "warehouse": lakes.empty(bench.stack.home / "sent").as_uri()}
    name = f"bench.sent_{time.time_ns()}"
    seconds = _deliver(bench, backlog, Iceberg(name, catalog="lakehouse"), json.dumps(properties))
    check_batches(name, SqlCatalog("lakehouse", **properties).load_table(name).scan().to_arrow_batch_reader(), backlog)
    return {RATCHET: seconds}


def _streaming(bench: Bench, kind: Sink, backlog: Backlog) -> dict[str, float]:
    folder = lakes.empty(bench.stack.home / "sent")
    seconds = bench.driver.send(backlog, kind, str(folder / kind))
    check_batches(kind, lakes.batches(kind, folder), backlog)
    return {STREAMING: seconds}


_SERVERS = frozenset({"postgres", "kafka", "connect"})
_AIMS = (Aim(RATCHET, "times as fast as", 2, STREAMING),)
PARQUET = Work("Kafka to Parquet", _SERVERS, partial(_measure, "parquet"), _AIMS)
DELTA = Work("Kafka to Delta Lake", _SERVERS, partial(_measure, "delta"), _AIMS)
ICEBERG = Work("Kafka to Iceberg", _SERVERS, _measure_iceberg, ())
