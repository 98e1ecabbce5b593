"""Records in Avro into an Append, beside Structured Streaming with COPY."""

from __future__ import annotations

from functools import cache, partial

from benchmarks.backlog import Backlog
from benchmarks.drain import drain_append
from benchmarks.end_to_end.checks import check_rows
from benchmarks.harness.bench import WARM_RECORDS, Aim, Bench, Figures, Work
from benchmarks.streaming import APPENDED

RATCHET, STREAMING = "ratchet", "Structured Streaming, COPY"
BATCH_SIZES = (10_000, 50_000, 200_000)


def measure(bench: Bench) -> Figures:
    """Both by turns."""
    backlog = bench.backlog(bench.records, form="avro")
    return bench.alternate(backlog, [partial(_ratchet, bench), partial(_streaming, bench)])


def _ratchet(bench: Bench, backlog: Backlog) -> dict[str, float]:
    return {RATCHET: drain_append(bench.stack, backlog)}


def _streaming(bench: Bench, backlog: Backlog) -> dict[str, float]:
    ends = bench.driver.append(backlog, "copy", _best_batch_size(bench))
    check_rows(bench.url, APPENDED, backlog)
    return {STREAMING: ends[-1]}


@cache
def _best_batch_size(bench: Bench) -> int:
    """Try each size on a small backlog, outside the measured runs."""
    small = bench.backlog(bench.records if bench.is_smoke else WARM_RECORDS)
    bench.driver.append(small, "copy", BATCH_SIZES[0])
    seconds = {size: bench.driver.append(small, "copy", size)[-1] for size in bench.sizes(BATCH_SIZES)}
    bench.notes["batch size, copy"] = best = min(seconds, key=lambda size: seconds[size])
    bench.tell(f"Structured Streaming, copy: batches of {best:,} are the best of {seconds}")
    return best


WORK = Work(
    "Append from Avro",
    frozenset({"postgres", "kafka", "connect"}),
    measure,
    (Aim(RATCHET, "times as fast as", 2, STREAMING),),
)
