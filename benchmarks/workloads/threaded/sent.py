"""What is committed and sent to a destination, beside Structured Streaming's own sinks for the same."""

from __future__ import annotations

import json
import shutil
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds
from deltalake import DeltaTable
from pyiceberg.catalog.sql import SqlCatalog

from benchmarks.backlog import COLUMNS, Backlog
from benchmarks.drain import drained
from benchmarks.harness.bench import Aim, Bench, Contestant, Figures, Work
from benchmarks.streaming import Sink
from ratchet import Append, DeltaLake, Files, Iceberg
from ratchet.destinations.port import Destination
from ratchet.errors import StageMismatch
from ratchet.protocol.delivery.deliver import Open

RATCHET, STREAMING, ALONE = "ratchet", "Structured Streaming", "ratchet, no destination"


def _measure(sink: Sink | None, work: Callable[[Bench, Backlog], dict[str, float]], bench: Bench) -> Figures:
    """ratchet with the destination and without, and the others that there are, by turns."""
    contestants: list[Contestant] = [partial(work, bench), partial(_alone, bench)]
    if sink is not None:
        contestants.append(partial(_streaming, bench, sink))
    return bench.alternate(bench.backlog(bench.records), contestants)


def _alone(bench: Bench, backlog: Backlog) -> dict[str, float]:
    seconds, _ = drained(bench.stack, backlog, Append("bench_sent", columns=COLUMNS))
    return {ALONE: seconds}


def _drained(bench: Bench, backlog: Backlog, to: Destination, by: str = "") -> dict[str, float]:
    opens: Open = lambda destination, owner: destination.open(owner, by)  # noqa: E731
    seconds, _ = drained(bench.stack, backlog, Append("bench_sent", columns=COLUMNS, to=to), opens=opens)
    return {RATCHET: seconds}


def _parquet(bench: Bench, backlog: Backlog) -> dict[str, float]:
    place = _place(bench)
    took = _drained(bench, backlog, Files(str(place)))
    _check(ds.dataset(place / "data", format="parquet").to_table(), backlog)
    return took


def _delta(bench: Bench, backlog: Backlog) -> dict[str, float]:
    place = _place(bench)
    took = _drained(bench, backlog, DeltaLake(str(place)))
    _check(_of_delta(place), backlog)
    return took


def _iceberg(bench: Bench, backlog: Backlog) -> dict[str, float]:
    place = _place(bench)
    place.mkdir()
    uri = bench.url.replace("postgresql://", "postgresql+psycopg://")
    properties = {"type": "sql", "uri": uri, "warehouse": place.as_uri()}
    name = f"bench.sent_{time.time_ns()}"
    took = _drained(bench, backlog, Iceberg(name, catalog="lakehouse"), json.dumps(properties))
    table = SqlCatalog("lakehouse", **properties).load_table(name)
    _check(table.scan().to_arrow(), backlog)
    return took


def _streaming(bench: Bench, sink: Sink, backlog: Backlog) -> dict[str, float]:
    place = _place(bench)
    seconds = bench.driver.send(backlog, sink, str(place))
    _check(_of_delta(place) if sink == "delta" else _of_streaming(place), backlog)
    return {STREAMING: seconds}


def _place(bench: Bench) -> Path:
    """A directory that is not there; that of the contestant before is removed."""
    place = bench.stack.home / "sent"
    shutil.rmtree(place, ignore_errors=True)
    return place


def _of_delta(place: Path) -> pa.Table:
    return pa.table(DeltaTable(place).to_pyarrow_table())


def _of_streaming(place: Path) -> pa.Table:
    """What its log says; readers of all files would see those of a batch that failed as well."""
    return ds.dataset(place, format="parquet", exclude_invalid_files=False).to_table()


def _check(found: pa.Table, backlog: Backlog) -> None:
    """StageMismatch unless it is every record of the backlog once."""
    cents = pc.cast(pc.round(pc.multiply(found["amount"], 100)), pa.int64())
    sums = [pc.sum(found["id"]).as_py(), pc.sum(found["score"]).as_py(), pc.sum(cents).as_py()]
    said = [found.num_rows, pc.count_distinct(found["id"]).as_py(), *sums]
    wanted = [backlog.records, backlog.records, *(int(n.sum()) for n in (backlog.ids, backlog.scores, backlog.cents))]
    if said != wanted:
        raise StageMismatch(f"(rows, ids, sums of id, score, cents) are {said}, and should be {wanted}")


_SERVERS = frozenset({"postgres", "kafka", "connect"})
PARQUET = Work(
    "Kafka to Parquet",
    _SERVERS,
    partial(_measure, "parquet", _parquet),
    (Aim(RATCHET, "times as fast as", 2, STREAMING),),
)
DELTA = Work(
    "Kafka to Delta Lake",
    _SERVERS,
    partial(_measure, "delta", _delta),
    (Aim(RATCHET, "times as fast as", 2, STREAMING),),
)
ICEBERG = Work("Kafka to Iceberg", _SERVERS, partial(_measure, None, _iceberg), ())
