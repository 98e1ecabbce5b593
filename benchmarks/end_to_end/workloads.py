"""The workloads, with their sizes, contestants and targets."""

from __future__ import annotations

from dataclasses import dataclass, replace

from benchmarks.backlog import COLUMNS, PARTITIONS, Backlog, Form
from benchmarks.end_to_end.inputs import ManyTopics, RandomKeys
from benchmarks.harness.bench import WARM_RECORDS, Aim
from benchmarks.workloads import wide

DELTA, UPSERT, ONE_TOPIC = OTHER_WORKLOADS = ("delta", "upsert", "partitions")
"""Contestants that are ratchet through Airflow with another workload."""
RATCHET, FLINK, STREAMING, THREADS = "ratchet", "flink", "streaming", "threads"
"""ratchet through Airflow, Flink, Structured Streaming, and ratchet with threads for Airflow."""
KAFKA_CONNECT = "kafka_connect"
"""Apache Iceberg's sink in Kafka Connect."""
KEEPING = "keeping"
"""ratchet through Airflow with `keep_records`."""
CONTESTANTS = (RATCHET, KEEPING, FLINK, STREAMING, KAFKA_CONNECT, THREADS, *OTHER_WORKLOADS)


@dataclass(frozen=True)
class Workload:
    """A job that ratchet and its peers each run on the same topic."""

    name: str
    speedups: dict[str, float]
    """The target for ratchet's throughput, as a multiple of each peer's."""
    divisor: int = 1
    """The workload uses RECORDS divided by this number."""
    form: Form = "json"
    source: type[Backlog] = Backlog
    partitions: int = PARTITIONS
    keeping_cost: float | None = None
    """The target for the time with `keep_records`, as a multiple of the time without it."""
    keep_records: bool = False

    def for_contestant(self, contestant: str) -> Workload:
        """Return the workload that a contestant runs."""
        if contestant in OTHER_WORKLOADS:
            return WORKLOADS[contestant]
        return replace(self, keep_records=contestant == KEEPING)

    @property
    def phases(self) -> tuple[str, ...]:
        """The names of the results. `upsert` loads an empty table, and then updates every key."""
        return (self.name, "update") if self.name == UPSERT else (self.name,)

    @property
    def contestants(self) -> tuple[str, ...]:
        return (RATCHET, *([KEEPING] if self.keeping_cost else []), *self.speedups)

    @property
    def aims(self) -> list[Aim]:
        aims = [Aim(RATCHET, "times as fast as", speedup, peer) for peer, speedup in self.speedups.items()]
        return [*aims, Aim(KEEPING, "times the time of", self.keeping_cost, RATCHET)] if self.keeping_cost else aims

    @property
    def columns(self) -> str:
        return wide.COLUMNS if self.form == "wide" else COLUMNS

    def pipeline_name(self, is_warmup: bool) -> str:
        """Return the name of ratchet's pipeline. The warm-up has its own, because it reads a smaller topic."""
        name = f"{self.name}_{KEEPING}" if self.keep_records else self.name
        return f"{name}_warmup" if is_warmup else name

    def backlog(self, kafka: dict[str, str], records: int, is_warmup: bool) -> Backlog:
        """Describe the input topic without filling it. Structured Streaming reads it as one micro-batch."""
        if is_warmup:
            records = min(records, WARM_RECORDS)
        # A narrow warm-up is not divided, so that workloads share its topic.
        if not is_warmup or self.form == "wide":
            records //= self.divisor
        records -= records % self.partitions
        return self.source(kafka, records, partitions=self.partitions, form=self.form, max_records=records)


WORKLOADS = {
    workload.name: workload
    for workload in (
        Workload("append", {FLINK: 1.5, THREADS: 0.8}, keeping_cost=1.25),
        Workload("dataframe", {STREAMING: 1.5}),
        Workload("wide", {STREAMING: 3}, divisor=8, form="wide", keeping_cost=1.25),
        Workload("accumulate", {FLINK: 1.2}),
        Workload("upsert", {FLINK: 1}, divisor=4, source=RandomKeys),
        Workload("first", {UPSERT: 1}, divisor=4, source=RandomKeys),
        Workload("parquet", {STREAMING: 2.5}),
        Workload("delta", {STREAMING: 2.5}),
        Workload("iceberg", {KAFKA_CONNECT: 2, DELTA: 0.834}),
        Workload("kafka", {STREAMING: 1.5}),
        Workload("kafka_to", {STREAMING: 0.8}),
        Workload("partitions", {}, divisor=4, partitions=100),
        Workload("topics", {ONE_TOPIC: 0.8}, divisor=4, source=ManyTopics, partitions=100),
    )
}
