"""Drives the soak's `lakes` pipeline, and checks its upkeep, its growth and its data."""

from __future__ import annotations

import json
import os
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from datetime import timedelta
from operator import itemgetter
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

import psycopg
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from deltalake import DeltaTable
from pyiceberg.catalog.sql import SqlCatalog

from ratchet import DeltaLake, Iceberg
from ratchet.destinations.lake import OPTIMIZE_DAG, with_upkeep
from ratchet.dev.stack import Stack
from ratchet.ledger.connection import Ledger
from ratchet.operate.delivery.optimize import optimize
from ratchet.operate.verify import verify
from ratchet.spark.servers import Servers
from ratchet.values.endpoint import Endpoint
from tests.acceptance.line import Line
from tests.acceptance.runs import Runs
from tests.proof.campaign.line import CampaignLine
from tests.proof.campaign.producers import Record
from tests.proof.witness.console import is_decided
from tests.until import until

PIPELINES = f"{__package__}.pipelines"
NAME, OUTPUT = "lakes", "lakes-out"
TOPICS = {NAME: 2, OUTPUT: 3}
OPTIMIZE_SECONDS = 60
WINDOW_SECONDS, SLACK = 480, 10
"""Files, snapshots and ledger rows may exist for the commits of this long, and for this many more."""
ROWS_PER_COMMIT = {"transactions": 1, "runs": 1, "steps": 1, "slices": 1, "time_ranges": 1, "ranges": 2, "events": 8}


def make_record(number: int, random: Random) -> Record:
    customer = random.randrange(500)
    value = {"id": number, "customer": f"Zoë {customer}", "cents": random.randrange(-(10**12), 10**12)}
    return customer % TOPICS[NAME], None, json.dumps(value).encode()


class LakePipeline(CampaignLine):
    def __init__(self, stack: Stack, holds: Path):
        Line.__init__(self, NAME, stack.ledger_url, stack.kafka, stack.airflow_url, holds, PIPELINES)
        with psycopg.connect(stack.ledger_url, autocommit=True) as conn:
            conn.execute("create database lakehouse")
        uri = stack.database_url("lakehouse").replace("postgresql:", "postgresql+psycopg:", 1)
        properties = {"type": "sql", "uri": uri, "warehouse": f"file://{holds}/warehouse"}
        connection = {"connection_id": "lakehouse", "conn_type": "iceberg", "extra": json.dumps(properties)}
        self._ok(self._http.post("/connections", json=connection))
        self._catalog = SqlCatalog("lakehouse", **properties)
        self._open = Servers(stack.kafka, {"lakehouse": Endpoint("", extra=properties)}).open
        self._deltas = [lake for lake in with_upkeep(self.spec) if isinstance(lake, DeltaLake)]
        self._icebergs = [lake for lake in with_upkeep(self.spec) if isinstance(lake, Iceberg)]
        self._optimizer = Runs(OPTIMIZE_DAG, stack.airflow_url)
        self._optimizer.find_dag()
        self._upkeep_runs: list[str] = []
        self._next_upkeep = time.monotonic() + OPTIMIZE_SECONDS
        self._heads: dict[float, int] = {}
        self._peaks: Counter[str] = Counter()
        self._excesses: dict[str, str] = {}

    def sample(self) -> None:
        """Compare the sizes with their bounds, and start the hourly upkeep DAG every minute."""
        sizes, now = list(self._sizes()), time.monotonic()
        head = self._heads[now] = self.head()
        recent = head - max((txid for at, txid in self._heads.items() if at < now - WINDOW_SECONDS), default=0)
        for name, size, per_commit in sizes:
            self._peaks[name] = max(self._peaks[name], size)
            if size > per_commit * (recent + SLACK):
                self._excesses[name] = f"{name} reached {size} with {recent} recent commits"
        if now >= self._next_upkeep and not self._optimizer.active():
            self._next_upkeep = now + OPTIMIZE_SECONDS
            self._upkeep_runs.append(self._optimizer.trigger())

    def _sizes(self) -> Iterator[tuple[str, int, int]]:
        """Yield each size with its name and the most that one commit adds to it."""
        for table, per_commit in ROWS_PER_COMMIT.items():
            query = f"select count(*) as rows from ratchet.{table} where pipeline = %s"  # noqa: S608
            yield f"rows in {table}", self._ledger.execute(query, [NAME]).fetchone().rows, per_commit
        for path in (Path(lake.name) for lake in self._deltas):
            if any(path.glob("_delta_log/*.json")):
                yield f"live files of {path.name}", len(DeltaTable(path).file_uris()), 2
        for name in filter(self._catalog.table_exists, (lake.name for lake in self._icebergs)):
            yield f"snapshots of {name}", len(self._catalog.load_table(name).snapshots()), 1

    def summary(self) -> str:
        peaks = ", ".join(f"{size} {name}" for name, size in self._peaks.items())
        counts = f"{self.head()} commits, {self._pruned()} pruned, {len(self._upkeep_runs)} upkeep runs"
        return f"{NAME}: {counts}; at most {peaks}"

    def _pruned(self) -> int:
        query = "select coalesce(max(reached), 0) as txid from ratchet.prunes where who = 'maintenance'"
        return self._ledger.execute(query).fetchone().txid

    def faults(self) -> Iterator[str]:
        """Check the drained pipeline."""
        until("the last run has delivered", lambda: not self.active() and is_decided(self._kafka, OUTPUT), 300)
        self.sample()
        yield from self._excesses.values()
        yield from self._upkeep_faults()
        if self._ledger.execute("select 1 as found from ratchet.chunks").fetchone():
            yield "published Kafka batches remain in the ledger"
        yield from self._data_faults()

    def _upkeep_faults(self) -> Iterator[str]:
        orphans = [Path(lake.name, "orphan.parquet") for lake in self._deltas]
        for path in orphans:
            path.touch()
            os.utime(path, (time.time() - 9 * 86_400,) * 2)
        self._upkeep_runs.append(self._optimizer.trigger())
        if not self._pruned():
            self.maintain()
        if not self._pruned():
            yield "the maintenance DAG never pruned"
        if failed := [run for run in self._upkeep_runs if self._optimizer.ended(run, 300) != "success"]:
            yield f"upkeep runs failed: {failed}"
        yield from (f"upkeep did not delete {path}" for path in orphans if path.exists())
        log = "".join(self._optimizer.log(run, "optimize") for run in self._upkeep_runs)
        for lakes, verb in ((self._deltas, "compacted"), (self._icebergs, "expired")):
            yield from (f"upkeep never {verb} {lake.address}" for lake in lakes if f"{lake.address}: {verb}" not in log)
        # Replaced files are kept for a week. Without writers, it is safe to skip that wait.
        vacuum = "ratchet.destinations.delta_lake.vacuum"
        with Ledger(self._url) as ledger, patch.multiple(vacuum, MINIMUM=timedelta(0), MARGIN=timedelta(0)):
            optimize(ledger, self.spec, self._open)
            yield from (fault for check in verify(ledger, self.spec, opens=self._open) for fault in check.faults)
        for lake in self._deltas:
            files = [path for path in Path(lake.name).rglob("*") if path.is_file() and "_delta_log" not in path.parts]
            if len(files) > SLACK:
                yield f"{lake.address} has {len(files)} files after a vacuum"

    def _data_faults(self) -> Iterator[str]:
        source, output = list(self._consume(NAME)), list(self._consume(OUTPUT))
        expected = _multiset(source)
        if not expected:
            yield "the source topic is empty"
        for name, rows in self._tables():
            if (actual := _multiset(rows)) != expected:
                yield f"{name} lacks {(expected - actual).total()} rows and has {(actual - expected).total()} others"
        # The sort is stable, so this also compares the order of each key's records.
        if sorted(output, key=itemgetter("customer")) != sorted(source, key=itemgetter("customer")):
            yield f"the {len(output)} records of {OUTPUT} differ from the source's {len(source)} in content or order"
        sums: Counter[str] = Counter()
        for row in source:
            sums[row["customer"]] += row["cents"]
        if dict(sums) != dict(self._ledger.execute("select customer, cents_sum from lakes_sums").fetchall()):
            yield "lakes_sums differs from the sums of the source"

    def _tables(self) -> Iterator[tuple[str, Iterable[Mapping[str, Any]]]]:
        yield (
            "lakes_rows",
            (row._asdict() for row in self._ledger.execute("select id, customer, cents from lakes_rows")),
        )
        for lake in self._deltas:
            yield lake.address, DeltaTable(lake.name).to_pyarrow_table().to_pylist()
        for lake in self._icebergs:
            yield lake.address, self._catalog.load_table(lake.name).scan().to_arrow().to_pylist()

    def _consume(self, topic: str) -> Iterator[dict[str, Any]]:
        settings = {"group.id": "soak", "enable.partition.eof": True, "isolation.level": "read_committed"}
        with closing(Consumer({**self._kafka, **settings, "enable.auto.commit": False})) as consumer:
            unread = set(range(TOPICS[topic]))
            consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in unread])
            while unread:
                message = consumer.poll(60)
                assert message is not None, f"{topic} could not be read to its end"
                if error := message.error():
                    assert error.code() == KafkaError._PARTITION_EOF, error
                    unread.discard(message.partition())
                else:
                    yield json.loads(message.value())


def _multiset(rows: Iterable[Mapping[str, Any]]) -> Counter[tuple]:
    return Counter(map(itemgetter("id", "customer", "cents"), rows))
