"""Measures how the cost of a small commit grows with a lake table's age.

Each commit adds 100 rows in four partitions with `into=`, and upkeep runs every 125 commits, which is hourly at 3,000
runs a day. The table is aged by ratchet's own writer and publisher without the ledger, which takes a third of the time.
It then takes turns with a new table for one cycle of whole Sandbox commits. Costs are the mean CPU time of this
process, so they include the occasional manifest merge or checkpoint, but not PostgreSQL.

No snapshot becomes a day old here, so an Iceberg table gets a minimum snapshot age of zero. `--snapshots` measures the
cost of the default instead, by adding a day's snapshots at once.
"""

from __future__ import annotations

import argparse
import json
import time
from collections.abc import Generator, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from statistics import mean, median
from tempfile import TemporaryDirectory

import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import DeltaTable
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.table.update import AddSnapshotUpdate, SetSnapshotRefUpdate, TableUpdate

from benchmarks.harness.lakes import catalog_properties
from benchmarks.harness.runner import Parser
from ratchet import Append, DeltaLake, Iceberg, Json, Pipeline, Topic
from ratchet.destinations.direct import Publisher, Staged
from ratchet.destinations.port import Destination, Owner
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.staging import Attempt
from ratchet.testing import Endpoint, Sandbox
from ratchet.values.arrow import arrow_schema

COMMITS = {"delta": 1_000, "iceberg": 3_000}
COLUMNS, ROWS = "id bigint, region string, amount decimal(12,2)", 100
MAX_GROWTH = 1.5


@dataclass
class Table:
    """A pipeline and its table. Costs are CPU milliseconds."""

    kind: str
    folder: Path
    sandbox: Sandbox
    upkeep: bool
    commits: int = 0

    def next_records(self) -> list[dict[str, object]]:
        first, self.commits = self.commits * ROWS, self.commits + 1
        return [{"id": first + n, "region": f"r{n % 4}", "amount": 1.25} for n in range(ROWS)]

    def age(self, commits: int) -> Iterator[float]:
        """Publish commits that repeat the first one's txid and marker, so that the ledger still accepts the table."""
        sink = sinks_of(self.sandbox.spec)[0]
        owner, destination = Owner.of(self.sandbox.spec, sink), sink.destinations[0]
        assert isinstance(destination, Destination)
        constants = {"amount": Decimal("1.25"), "_txid": 1, "_partition": 0, "_n": 0}
        with destination.open(owner, json.dumps(catalog_properties(self.folder))) as publisher:
            assert isinstance(publisher, Publisher)
            mark, staging = publisher.mark(), publisher.staging()
            for _ in range(commits):
                rows = [{**record, **constants, "_offset": record["id"]} for record in self.next_records()]
                start = time.process_time()
                with closing(staging.begin(Attempt(1, 1, self.commits))) as writer:
                    writer.write(pa.RecordBatch.from_pylist(rows, arrow_schema(owner.columns)))
                    staged = Staged(1, 0, (writer.pre_commit(),), ROWS, replaces=False)
                if mark is None or not publisher.publish(mark, mark, staged):
                    raise SystemExit(f"{self.kind}: the commit marker has moved")
                yield (time.process_time() - start) * 1000

    def set_history(self, snapshots: int) -> None:
        """Add copies of an Iceberg table's snapshot or, if there are none to add, remove the minimum snapshot age."""
        with SqlCatalog("lake", **catalog_properties(self.folder)) as catalog:
            table, updates = catalog.load_table("a.t"), list[TableUpdate]()
            if not snapshots:
                table.transaction().set_properties({"history.expire.max-snapshot-age-ms": "0"}).commit_transaction()
                return
            last, first = table.snapshots()[-1], table.metadata.next_sequence_number()
            for number in range(first, first + snapshots):
                ids = {"snapshot_id": number, "sequence_number": number, "parent_snapshot_id": last.snapshot_id}
                last, ref = last.model_copy(update=ids), {"ref-name": "main", "type": "branch", "snapshot-id": number}
                updates += [AddSnapshotUpdate(snapshot=last), SetSnapshotRefUpdate.model_validate(ref)]
            catalog.commit_table(table, (), tuple(updates))

    def read_ids(self) -> list[int]:
        if self.kind == "delta":
            return DeltaTable(self.folder / "t").to_pyarrow_table(columns=["id"])["id"].to_pylist()
        with SqlCatalog("lake", **catalog_properties(self.folder)) as catalog:
            paths = [task.file.file_path for task in catalog.load_table("a.t").scan().plan_files()]
        return [each for path in paths for each in pq.ParquetFile(path).read(["id"])["id"].to_pylist()]

    def commit(self) -> float:
        records = self.next_records()
        start = time.process_time()
        self.sandbox.commit(records)
        return (time.process_time() - start) * 1000

    def optimize(self) -> float:
        self.sandbox.maintain()
        start = time.process_time()
        if self.upkeep:
            self.sandbox.optimize()
        return (time.process_time() - start) * 1000

    def describe(self) -> str:
        sizes = [path.stat().st_size for path in self.folder.rglob("*") if path.is_file()]
        stored = f"{len(sizes):,} stored files of {sum(sizes) / 1e6:.0f} MB"
        if self.kind == "delta":
            return f"{len(DeltaTable(self.folder / 't').file_uris()):,} live files, {stored}"
        with SqlCatalog("lake", **catalog_properties(self.folder)) as catalog:
            table = catalog.load_table("a.t")
        snapshots = table.snapshots()
        return f"{len(snapshots):,} snapshots, {len(snapshots[-1].manifests(table.io))} manifests, {stored}"


@contextmanager
def create_table(kind: str, upkeep: bool, server: str | None = None) -> Generator[Table]:
    """Yield a table after its first commit, which creates it and is not timed."""
    with TemporaryDirectory(prefix="ratchet-aging-") as folder:
        into = {
            "delta": DeltaLake(f"{folder}/t", partition_by=("region",), upkeep=upkeep),
            "iceberg": Iceberg("a.t", catalog="lake", partition_by=("region",), upkeep=upkeep),
        }[kind]
        sink = Append("orders", columns=COLUMNS, into=into)
        spec = Pipeline(name="aging", source=Topic("t", value=Json(COLUMNS)), sinks=[sink])
        endpoints = {"lake": Endpoint("", extra=catalog_properties(Path(folder)))}
        with Sandbox(spec, server, deliver=True, endpoints=endpoints) as sandbox:
            table = Table(kind, Path(folder), sandbox, upkeep)
            table.commit()
            yield table


def measure(kind: str, commits: int, cycle: int, upkeep: bool, snapshots: int) -> float:
    """Age a table, and return the cost of its commits and upkeep relative to a new table's commits alone."""
    with create_table(kind, upkeep) as aged:
        if kind == "iceberg":
            aged.set_history(snapshots)
        while aged.commits < commits:
            costs = list(aged.age(min(cycle - aged.commits % cycle, commits - aged.commits)))
            report(f"without the ledger, up to {aged.commits:,}", aged, costs, aged.optimize())
        with create_table(kind, upkeep, aged.sandbox.url) as new:
            pairs = [(aged.commit(), new.commit()) for _ in range(cycle)]
            aged_costs, new_costs, upkeep_cost = [a for a, _ in pairs], [n for _, n in pairs], aged.optimize()
            report("aged", aged, aged_costs, upkeep_cost)
            report("new", new, new_costs, new.optimize())
        growth = (sum(aged_costs) + upkeep_cost) / sum(new_costs)
        print(
            f"{kind}: after {commits:,} commits, a commit costs {sum(aged_costs) / sum(new_costs):.2f} times that of a "
            f"new table, or {growth:.2f} times with its share of upkeep",
            flush=True,
        )
        if sorted(aged.read_ids()) != list(range(aged.commits * ROWS)):
            raise SystemExit(f"{kind}: the table has lost or repeated rows")
        print(f"{kind}: verified {aged.commits * ROWS:,} rows", flush=True)
    return growth


def report(label: str, table: Table, costs: list[float], upkeep_cost: float) -> None:
    print(
        f"{table.kind} {label}: {mean(costs):.0f} CPU ms per commit (median {median(costs):.0f}), "
        f"upkeep {upkeep_cost / len(costs):.1f} more; {table.describe()}",
        flush=True,
    )


def main() -> None:
    parser = Parser(__doc__)
    parser.add_argument("kind", choices=COMMITS)
    parser.add_argument("--commits", type=int, help="by default 1,000 for delta and 3,000 for iceberg")
    parser.add_count("cycle", 125, "the commits between two upkeeps")
    parser.add_argument("--upkeep", action=argparse.BooleanOptionalAction, default=True)
    parser.add_count("snapshots", 0, "the Iceberg snapshots of the last day", minimum=0)
    options = parser.start()
    commits = options.commits or COMMITS[options.kind]
    if measure(options.kind, commits, options.cycle, options.upkeep, options.snapshots) > MAX_GROWTH:
        raise SystemExit(f"{options.kind}: the target of {MAX_GROWTH} was missed")


if __name__ == "__main__":
    main()
