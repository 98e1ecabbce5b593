"""A delivery to MariaDB of an eighth of the records, beside PyMySQL inserting the same rows from memory."""

from __future__ import annotations

import multiprocessing
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from typing import Any

import pymysql

from benchmarks.backlog import COLUMNS
from benchmarks.harness.bench import Aim, Bench, Figures, Work
from benchmarks.workloads.mariadb_delivery import deliver
from benchmarks.workloads.staged import Line
from ratchet import Append, SqlTable
from ratchet.dev.stack.ports import HOST
from ratchet.spark.servers import Servers
from ratchet.values.endpoint import Endpoint
from tests.mariadb import PASSWORD, MariaDB

RATCHET, PLAIN, MEMORY = "SqlTable", "plain batched insert", "SqlTable, peak MiB"
BATCH_ROWS = 5_000


def measure(bench: Bench) -> Figures:
    """Each delivery runs in a new process, as in a commit task."""
    figures: Figures = {RATCHET: [], PLAIN: [], MEMORY: []}
    with MariaDB(bench.stack.home / f"mariadb-{time.time_ns()}", for_debezium=False) as server:
        for run in range(bench.runs):
            name = f"bench_sql_{time.time_ns() // 1000}"
            server.run(f"create database {name}")
            sink = Append(name, columns=COLUMNS, to=SqlTable("sent", database="shop"))
            endpoint = Endpoint(HOST, "debezium", PASSWORD, port=server.port, schema=name)
            by = Servers({}, {"shop": endpoint}).resolve(SqlTable("sent", database="shop"))
            with Line(bench.url, name, sink=sink) as line:
                claim = line.prepare(bench.records // 8, "run")
                with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
                    seconds, peak = pool.submit(deliver, bench.url, line.spec, claim, by).result()
            plain = _insert_plainly(server.port, name, sum(line.until.values()))
            server.run(f"drop database {name}")
            for title, figure in ((RATCHET, seconds), (PLAIN, plain), (MEMORY, peak)):
                figures[title].append(figure)
            bench.tell(f"run {run + 1}: {seconds:.2f} s in {peak:.0f} MiB, plain {plain:.2f} s")
    return figures


def _insert_plainly(port: int, database: str, records: int) -> float:
    """Copy the delivered rows into an identical table in one transaction, timing only the inserts."""
    with closing(pymysql.connect(host=HOST, port=port, user="debezium", password=PASSWORD, database=database)) as conn:
        cursor: Any = conn.cursor()
        cursor.execute("create table plain like sent")
        if cursor.execute("select * from sent") != records:
            raise AssertionError("the delivery has a wrong number of rows")
        rows = cursor.fetchall()
        statement, started = f"insert into plain values ({', '.join(['%s'] * len(rows[0]))})", time.monotonic()  # noqa: S608
        for start in range(0, len(rows), BATCH_ROWS):
            cursor.executemany(statement, rows[start : start + BATCH_ROWS])
        conn.commit()
        return time.monotonic() - started


WORK = Work(
    "Append to MariaDB",
    frozenset({"postgres"}),
    measure,
    (Aim(RATCHET, "times as fast as", 0.7, PLAIN), Aim(MEMORY, "MiB", 400)),
)
