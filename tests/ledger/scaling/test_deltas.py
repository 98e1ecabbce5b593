"""The rows that commits and replays read do not grow with the deltas of a key."""

from __future__ import annotations

import pytest

from benchmarks.workloads.keyed import WRITTEN, KeyedLine
from ratchet import Accumulate, First, Upsert

pytestmark = pytest.mark.slow

KEYS, FEW, MANY = 8, 100, 2_000
READ = 40 * KEYS
"""What is read of deltas and state at most: each row of the transaction a few times, and a few more of its key."""
SINKS = {
    "latest": Upsert("of_keys", key="k string", columns="a bigint"),
    "newest": Upsert("of_keys", key="k string, z int", columns="at bigint, a bigint", order="at"),
    "newest of strict keys": Upsert("of_keys", key="k string", columns="at bigint not null, a bigint", order="at"),
    "sums": Accumulate("of_keys", key="k string, z int", sum="a bigint", min="a bigint", count="n"),
}


@pytest.mark.all
@pytest.mark.parametrize("analyze", [pytest.param(False, marks=pytest.mark.all), True], ids=["guessed", "analyzed"])
@pytest.mark.parametrize("deletes", [False, True], ids=["kept", "deleted"])
@pytest.mark.parametrize("sink", SINKS)
def test_rows_read_do_not_grow_with_deltas(ledger_url, sink, deletes, analyze):
    if sink == "sums" and deletes:
        pytest.skip("nothing is deleted there")
    with KeyedLine(ledger_url, "line", SINKS[sink], KEYS, deletes) as line:
        line.commit("first")
        line.lengthen(MANY // 2, KEYS, analyze)
        line.commit("middle")
        line.lengthen(MANY, KEYS, analyze)
        for run in "ab":
            line.commit(run)
            assert line.rows_read <= READ, run
        line.commit("middle", 1)
        # The first replay of sums reads all deltas of their keys, before the commit lock is taken.
        assert line.rows_read <= READ + (3 * KEYS * MANY if sink == "sums" else 0)
        assert line.locked > 0 and line.rows_locked <= READ
        line.check()


@pytest.mark.all
@pytest.mark.parametrize("analyze", [False, True], ids=["guessed", "analyzed"])
@pytest.mark.parametrize("sink", ["sums", "first"])
def test_later_replays_do_not_reread_the_history(ledger_url, monkeypatch, sink, analyze):
    if sink == "first":
        monkeypatch.setitem(WRITTEN, "k", "'k-' || k")
    declared = SINKS.get(sink) or First("of_keys", key="k string", columns="a bigint")
    with KeyedLine(ledger_url, "line", declared, KEYS) as line:
        for run, until in {"first": MANY // 2, "middle": MANY, "last": MANY + FEW}.items():
            line.commit(run)
            line.lengthen(until, KEYS, analyze)
        line.commit("middle", 1)
        for run in ("last", "first", "middle"):
            line.commit(run, 2)
            assert 0 < line.rows_read <= 2 * READ, run
        line.check()
