"""What a direct write of 5 million rows costs the ledger and the commit task."""

from __future__ import annotations

import time
from functools import partial

import psycopg

from benchmarks.backlog import COLUMNS, Backlog
from benchmarks.drain import Drain
from benchmarks.end_to_end.checks import check_batches
from benchmarks.harness import lakes
from benchmarks.harness.bench import Aim, Bench, Figures, Work
from benchmarks.table import renew, spec_of
from ratchet import Append
from ratchet.ledger.work import MOST_PARTS, PART_OFFSETS

RECORDS = 5_000_000


def drain_into(bench: Bench, kind: str, backlog: Backlog, spark_url: str | None = None) -> tuple[float, Drain, int]:
    """Load and check the backlog as one transaction. Return the seconds, the drain, and the bytes of WAL."""
    folder, name = lakes.empty(bench.stack.home / "lakes"), f"bench_direct_{time.time_ns() // 10**6}"
    sink = Append(name, columns=COLUMNS, into=lakes.destination(kind, str(folder)))
    sizes = {"max_records": backlog.records, "slice_records": MOST_PARTS * PART_OFFSETS, "max_in_flight": 1}
    spec = spec_of(name, backlog, sink, **sizes)
    renew(bench.url, spec)
    drain = Drain(
        bench.url, bench.stack.kafka, spark_url or bench.stack.spark, spec, opens=partial(lakes.open_in, folder)
    )
    with psycopg.connect(bench.url, autocommit=True) as conn:
        [(before,)] = conn.execute("select pg_current_wal_insert_lsn()").fetchall()
        seconds = drain.run()
        [(wal,)] = conn.execute("select pg_current_wal_insert_lsn() - %s::pg_lsn", [before]).fetchall()
    check_batches(kind, lakes.batches(kind, folder), backlog)
    lakes.empty(folder)
    return seconds, drain, int(wal)


def _measure(bench: Bench) -> Figures:
    def contestant(kind: str, backlog: Backlog) -> dict[str, float]:
        _, drain, wal = drain_into(bench, kind, backlog)
        return {_commit(kind): drain.seconds["commit"], _wal(kind): wal / backlog.records}

    backlog = bench.backlog(bench.records if bench.is_smoke else RECORDS)
    return bench.alternate(backlog, [partial(contestant, kind) for kind in lakes.KINDS])


def _commit(kind: str) -> str:
    return f"{kind}, commit and publish"


def _wal(kind: str) -> str:
    return f"{kind}, MB of WAL per million rows"


WORK = Work(
    "Direct write of 5 million rows",
    frozenset({"postgres", "kafka", "connect"}),
    _measure,
    [aim for kind in lakes.KINDS for aim in (Aim(_commit(kind), "seconds", 1), Aim(_wal(kind), "MB", 1))],
)
