"""The check of the `accumulate` workload of `make bench`."""

from __future__ import annotations

import numpy as np

from benchmarks.backlog import ACCOUNTS, Backlog, account
from benchmarks.harness.bench import Bench
from benchmarks.table import check_same


def check_totals(bench: Bench, table: str, backlog: Backlog) -> None:
    """StageMismatch unless a table has exactly the sums and numbers that the backlog was made with."""
    sums, counts = np.zeros((2, ACCOUNTS), np.int64)
    for _, accounts, _, scores in map(backlog.fields, backlog.chunks()):
        sums += np.bincount(accounts, weights=scores, minlength=ACCOUNTS).astype(np.int64)
        counts += np.bincount(accounts, minlength=ACCOUNTS)
    wanted = [(account(n), int(sums[n]), int(counts[n])) for n in range(ACCOUNTS) if counts[n]]
    check_same(bench.url, table, ("account", "score_sum", "n"), wanted)
