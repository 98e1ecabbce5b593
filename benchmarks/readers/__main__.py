"""Compares queries on an Append with a plain table, and counts the buffers that an incremental model reads."""

# SQL here contains only names that the benchmark generates.
# ruff: noqa: S608

from __future__ import annotations

import time
from statistics import median
from typing import Any

import psycopg

from benchmarks.harness.runner import Parser, empty_home
from benchmarks.readers.history import CUSTOMERS, INDEXES, SPEC, History
from ratchet.dev.stack import Stack
from ratchet.ledger.connection import Ledger
from ratchet.operate.migrate import migrate

LARGE, SMALL = 100_000, 1_000
"""The records in a transaction of the history, and in the one that the incremental model reads."""
QUERIES = {
    "max(at)": ("plain", "select max(at) from {0}"),
    "max(_txid)": ("plain", "select max(_txid) from {0}"),
    "position": ("plain", "select id from {0} where (_topic, _partition, _offset, _n) = ('shop_17', 0, 512, 0)"),
    "count": ("plain", "select count(*) from {0}"),
    "count of a third": ("plain", "select count(*) from {0} where at < to_timestamp({1} / 3)"),
    "group by": ("plain", "select city, sum(amount) from {0} group by 1 order by 1"),
    "join": ("joined", "select tier, sum(amount) from {0} join customers using (customer) group by 1 order by 1"),
    "selective join": ("joined", "select sum(amount) from {0} join customers using (customer) where tier = 7"),
    "_topic": ("joined", "select _topic, sum(amount) from {0} group by 1 order by 1"),
    "one _topic": ("joined", "select sum(amount) from {0} where _topic = 'shop_17'"),
}
"""Each query with its baseline."""
_HIDDEN = "select writer from ratchet.writers where revision > 0 and relation = 'public.orders'"
_SETUP = f"""
create view joined as select customer, amount, t.topic as _topic from ratchet_delta."public.orders" d
left join ratchet.topics t on t.pipeline = 'shop' and t.source = d._source and t.number = d._partition / 1000000
where case when not exists ({_HIDDEN}) or _writer not in ({_HIDDEN}) then d._txid end
    <= (select txid from ratchet.heads where pipeline = 'shop');
create table customers as select customer, customer % 1000 as tier from generate_series(0, {CUSTOMERS}) customer;
alter table customers add primary key (customer);
create unlogged table plain as table orders;
create unlogged table model as select id, amount, _txid from unindexed;
create index on model (_txid);
set max_parallel_workers_per_gather = 0
"""
"""`joined` is the view that version 0.3.0 created."""


class Readers:
    """`plain` has the rows of the sink `orders`, and `model` those of `unindexed`."""

    def __init__(self, conn: psycopg.Connection[Any]):
        self._conn, self._cursors = conn, dict[str, str]()
        self._run(_SETUP)
        for index in INDEXES:
            self._run(f"create index on plain ({index})")

    def refresh(self, copy: str, sink: str, columns: str) -> int:
        """Update a copy as the dbt package does, and return the number of buffers that this has used."""
        query = f"select next_cursor, condition from ratchet.changes('{sink}', '{self._cursors.get(copy)}')"
        [(self._cursors[copy], condition)] = self._run(query)
        statements = f"delete from {copy}", f"insert into {copy} select {columns} from {sink}"
        return sum(map(self._buffers, (query, *(f"{each} where {condition}" for each in statements))))

    def compare(self, records: int, runs: int) -> None:
        self.refresh("plain", "orders", "*")
        self._run("vacuum analyze")
        for name, (baseline, query) in QUERIES.items():
            times, results = {"orders": list[float](), baseline: list[float]()}, set[str]()
            for relation in [*times] * runs:
                started = time.perf_counter()
                results.add(str(self._run(query.format(relation, records))))
                times[relation].append(1000 * (time.perf_counter() - started))
            assert len(results) == 1, f"{name} has different results"
            own, other = map(median, times.values())
            print(f"  {name:18}{own:9.1f} ms, {baseline:6}{other:9.1f} ms: {own / other:.2f}", flush=True)

    def _buffers(self, statement: str) -> int:
        plan = self._run(f"explain (analyze, buffers, timing off, format json) {statement}")[0][0][0]["Plan"]
        return plan["Shared Hit Blocks"] + plan["Shared Read Blocks"]

    def _run(self, statement: str) -> list[Any]:
        cursor = self._conn.execute(statement.encode(), prepare=False)
        return cursor.fetchall() if cursor.description else []


def _measure(history: History, readers: Readers, records: int, runs: int) -> None:
    first = history.records // LARGE + 1
    while history.records < records:
        history.load(LARGE)
    readers.refresh("model", "unindexed", "id, amount, _txid")
    print(f"{records:,} rows")
    readers.compare(records, runs)
    for txid in range(first, records // LARGE, 10):
        history.replay(txid)
    readers.refresh("model", "unindexed", "id, amount, _txid")
    print(f"{records:,} rows, after replaying a tenth")
    readers.compare(records, runs)
    txid = history.load(SMALL)
    print(f"  model after a small load: {readers.refresh('model', 'unindexed', 'id, amount, _txid'):,} buffers")
    history.replay(txid)
    print(f"  model after its replay: {readers.refresh('model', 'unindexed', 'id, amount, _txid'):,} buffers")


def main() -> None:
    parser = Parser(__doc__, runs=3)
    parser.add_argument("--records", type=int, nargs="+", default=[1_000_000, 10_000_000])
    options = parser.start()
    with Stack(empty_home("bench-readers"), {"postgres"}, lasting=True) as stack:
        migrate(stack.ledger_url, [SPEC])
        with Ledger(stack.ledger_url) as ledger, psycopg.connect(stack.ledger_url, autocommit=True) as conn:
            history, readers = History(ledger), Readers(conn)
            for records in sorted(options.records):
                _measure(history, readers, records, options.runs)


if __name__ == "__main__":
    main()
