"""The work of every operation is linear in its records, and a small transaction's is independent of table sizes."""

from __future__ import annotations

from collections import Counter
from itertools import chain
from pathlib import Path

import psycopg
import pytest

from ratchet import Append, Json, Pipeline, Topic
from ratchet.sinks.schema import deferred_indexes
from ratchet.testing import Sandbox
from tests.ledger.scaling.plan_rows import counting_rows
from tests.ledger.scaling.workloads import Workload, pipelines

pytestmark = pytest.mark.slow
NAMES = list(pipelines(Path("/unused")))
N = 600
Counts = dict[str, Counter[str]]


@pytest.fixture
def measure(postgres, databases, tmp_path_factory, null_keys):
    def run(name, history, size, *, analyze: str, nulls: float, whole_tables: bool, deferred: bool = False) -> Counts:
        counts: Counts = {}
        folder = tmp_path_factory.mktemp("files")
        with databases.made() as warehouse, Workload(name, postgres.ledger_url, warehouse, folder) as workload:
            workload.load_history(history, nulls=nulls)
            for url in workload.url, warehouse:
                with psycopg.connect(url, autocommit=True) as conn:
                    conn.execute(analyze)
            others = workload.table_operations() if whole_tables else ()
            for operation, perform in chain(workload.transaction_operations(size), others):
                if deferred:
                    with workload._ledger.begin() as conn:
                        deferred_indexes.defer(conn, workload.spec.sinks[0].delta)
                with counting_rows() as counts[operation]:
                    perform()
        return counts

    return run


def check_growth(small: Counts, large: Counts, factor: float) -> None:
    faults = [
        f"{operation}: {small[operation].total():,} rows, then {rows.total():,}; most in {rows.most_common(1)}"
        for operation, rows in large.items()
        if rows.total() > factor * small[operation].total()
    ]
    assert small["commit"].total() > 0
    assert not faults, "\n".join(faults)


@pytest.mark.all
@pytest.mark.parametrize(
    "case",
    ["stale", *(pytest.param(each, marks=pytest.mark.all) for each in ("bulk", "rare nulls", "tiny", "missing"))],
)
@pytest.mark.parametrize("name", NAMES)
def test_work_is_linear_in_the_records(measure, monkeypatch, name, case):
    """The statistics predate the transactions and their null keys, describe tiny tables, or are missing."""
    if case in ("bulk", "rare nulls"):
        monkeypatch.setattr("ratchet.sinks.bulk_merge.MIN_ROWS", N // 2)
        monkeypatch.setattr("ratchet.sinks.revisions.hidden.MIN_RECORDS", N // 2)
    options = {"analyze": "" if case == "missing" else "analyze", "nulls": 0.002 if case == "rare nulls" else 0}
    small, large = (
        measure(name, 20 if case == "tiny" else size // 2, size, whole_tables=True, **options) for size in (N, 4 * N)
    )
    # Linear work grows by 4, and quadratic work by 16.
    check_growth(small, large, 6)


@pytest.mark.all
@pytest.mark.parametrize("name", ["upsert", "ordered", pytest.param("first", marks=pytest.mark.all)])
def test_work_is_linear_without_the_indexes_of_the_deltas(measure, name):
    options = {"analyze": "analyze", "nulls": 0, "whole_tables": True, "deferred": True}
    check_growth(*(measure(name, size // 2, size, **options) for size in (N, 4 * N)), 6)


@pytest.mark.parametrize("name", [name for name in NAMES if name != "committer"])
def test_small_transactions_do_not_scan_large_tables(measure, name):
    options = {"analyze": "vacuum analyze", "nulls": 0.1, "whole_tables": False}
    small, large = (measure(name, history, 40, **options) for history in (2_500, 10_000))
    check_growth(small, large, 2)


def test_vote_reads_no_rows_for_dead_letters(postgres):
    spec = Pipeline(name="votes", source=Topic("t", value=Json("k int")), sinks=[Append("s", columns="k int")])
    with Sandbox(spec, postgres.ledger_url) as box, counting_rows() as counts:
        box.commit([{"k": k} if k % 100 else "{" for k in range(N)])
    assert 0 < counts.total() < N / 10
