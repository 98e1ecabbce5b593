"""The throughput of an Append with more slices, more partitions or larger transactions.

Two slices are worked on at once, and two transactions are in flight.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from benchmarks.backlog import PARTITIONS, Backlog
from benchmarks.curves.curve import Curve, Points, by_turns
from benchmarks.drain import drain_append, drained
from benchmarks.harness.bench import Bench
from benchmarks.table import append, check_positions

SLICE_COUNTS = (1, 2, 3, 4, 6, 8)
PARTITION_COUNTS = (1, 4, 20, 50, 100, 200)
SIZES = (1_000, 10_000, 100_000, 500_000, 1_000_000, 5_000_000)
MOST = 30
"""So many transactions say enough, where they are small."""


def _slices(bench: Bench, number: int) -> float:
    """Half of the bench's records, in transactions of 500,000 that are cut into so many slices."""
    backlog = bench.backlog(bench.records // 2)
    return backlog.records / drain_append(bench.stack, backlog, slice_records=-(-backlog.cap // number))


def _partitions(bench: Bench, number: int) -> float:
    """A quarter of the bench's records, in a topic of so many partitions."""
    backlog = Backlog(bench.stack.kafka, bench.records // 4, partitions=number)
    backlog.fill()
    return backlog.records / drain_append(bench.stack, backlog)


def _transactions(bench: Bench, size: int) -> float:
    """At most 30 transactions of the size, of one topic."""
    backlog = bench.backlog(bench.records * 5 // 4)
    records = min(backlog.records, MOST * size)
    until = dict.fromkeys(range(PARTITIONS), records // PARTITIONS)
    seconds = drained(bench.stack, backlog, append(), until, max_records=size)
    check_positions(bench.url, append().name, until)
    return records / seconds


def _curve(
    title: str, axis: str, rate: Callable[[Bench, int], float], places: Callable[[Bench], Sequence[int]]
) -> Curve:
    def measure(bench: Bench) -> Points:
        return by_turns(bench, "Append", {place: partial(rate, bench, place) for place in places(bench)})

    return Curve(title, axis, "records/s", frozenset({"postgres", "kafka", "connect"}), measure)


CURVES = {
    "slices": _curve("Slices of a transaction", "slices", _slices, lambda _: SLICE_COUNTS),
    "partitions": _curve("Partitions of the topic", "partitions", _partitions, lambda _: PARTITION_COUNTS),
    "transactions": _curve(
        "Records of a transaction", "records", _transactions, lambda bench: [n for n in SIZES if n <= bench.records * 5]
    ),
}
