"""The measured works. Each adds its pipelines to a deployment, and returns the function that measures them."""

from __future__ import annotations

from collections.abc import Callable
from datetime import date
from statistics import median

from benchmarks.backlog import Backlog
from benchmarks.end_to_end.cpu import MACHINE, CpuMeter
from benchmarks.end_to_end.workloads import WORKLOADS
from benchmarks.replay.deployment import DeployedPipeline, Deployment, Month, Timing

Measure = Callable[[], dict[str, float]]
SMALL_RECORDS, HISTORY_RECORDS = 1_000, 200
"""The records in a transaction of `small`, and of `history`, `day` and `preview`."""
GROWTH = 10


def warmup(deployment: Deployment, records: int) -> Measure:
    """Run a load and a replay, because a cold first load would flatter the replays."""
    pipeline = deployment.add("warmup", "append", WORKLOADS["append"].backlog({}, records, True))
    return lambda: _medians([_load_and_backfill(pipeline)])


def against_load(deployment: Deployment, name: str, records: int, runs: int) -> Measure:
    """Alternate first loads with their Backfills. `name` is `large`, `kept` or `upsert`."""
    workload = WORKLOADS["upsert" if name == "upsert" else "append"]
    backlog = workload.backlog({}, records * workload.divisor, False)
    pipelines = [
        deployment.add(f"{name}_{run + 1}", workload.name, backlog, keeps_records=name == "kept") for run in range(runs)
    ]
    return lambda: _medians([_load_and_backfill(pipeline) for pipeline in pipelines])


def small(deployment: Deployment, transactions: int, runs: int) -> Measure:
    """Replay many small transactions of an Append with `ratchet replay`."""
    pipeline = deployment.add(
        "small", "append", Backlog({}, transactions * SMALL_RECORDS, max_records=SMALL_RECORDS), replays=runs
    )

    def measure() -> dict[str, float]:
        pipeline.load_without_airflow()
        return _medians([{"replay": pipeline.replay()} for _ in range(runs)])

    return measure


def growth(deployment: Deployment, sink: str, names: tuple[str, str], transactions: int) -> Measure:
    """Backfill a day of small transactions, and one with ten times as many. Every key recurs every five."""
    pipelines = {
        name: deployment.add(name, sink, Backlog({}, count * HISTORY_RECORDS, max_records=HISTORY_RECORDS))
        for name, count in zip(names, (transactions, GROWTH * transactions), strict=True)
    }

    def measure() -> dict[str, float]:
        for pipeline in pipelines.values():
            pipeline.load_without_airflow(with_spark=False)
        return _medians([{name: pipeline.backfill() for name, pipeline in pipelines.items()}])

    return measure


def batches(deployment: Deployment, name: str, transactions: int) -> Measure:
    """Backfill small transactions. `name` is `batches`, `batches_first` or `batches_frame`."""
    backlog = Backlog({}, transactions * HISTORY_RECORDS, max_records=HISTORY_RECORDS)
    pipeline = deployment.add(name, "first" if name.endswith("first") else "append", backlog)

    def measure() -> dict[str, float]:
        pipeline.load_without_airflow(with_spark=False)
        return _medians([{"replay": pipeline.backfill()}])

    return measure


def preview(deployment: Deployment, name: str, transactions: int, runs: int) -> Measure:
    """Alternate dry runs of an Append's small transactions with their replays, less the idle servers' CPU time."""
    backlog = Backlog({}, transactions * HISTORY_RECORDS, max_records=HISTORY_RECORDS)
    pipeline = deployment.add(name, "append", backlog, replays=runs)

    def measure() -> dict[str, float]:
        pipeline.load_without_airflow(with_spark=False)
        idle = CpuMeter.idle(deployment.stack.pids())

        def net(timing: Timing) -> Timing:
            return timing._replace(cpu=timing.cpu - idle.seconds[MACHINE] * timing.seconds / idle.elapsed)

        return _medians([{"preview": net(pipeline.preview()), "replay": net(pipeline.replay())} for _ in range(runs)])

    return measure


def one_day(deployment: Deployment, sink: str, records: int, runs: int) -> Measure:
    """Alternate replays of a transaction that holds 30 days with replays of one of these days."""
    pipeline = deployment.add(f"day_{sink}", sink, Month({}, records, max_records=records), replays=2 * runs)

    def measure() -> dict[str, float]:
        pipeline.load()
        return _medians([{"whole": pipeline.replay(), "day": pipeline.replay(date(1971, 1, 15))} for _ in range(runs)])

    return measure


def erasure(deployment: Deployment, runs: int) -> Measure:
    """Erase accounts that each occur in 20 of 500 small transactions."""
    pipeline = deployment.add("erasure", "append", Backlog({}, 20_000, max_records=40), keeps_records=True)

    def measure() -> dict[str, float]:
        pipeline.load_without_airflow()
        return _medians([{"erasure": pipeline.erase(number)} for number in range(runs)]) | {"limit": 20}

    return measure


def _load_and_backfill(pipeline: DeployedPipeline) -> dict[str, Timing]:
    timings = {"load": pipeline.load(), "replay": pipeline.backfill()}
    pipeline.discard_rows()
    return timings


def _medians(runs: list[dict[str, Timing]]) -> dict[str, float]:
    seconds = {name: median(run[name].seconds for run in runs) for name in runs[0]}
    seconds |= {f"{name} lock": median(run[name].locked for run in runs) for name in runs[0] if name != "load"}
    return seconds | {f"{name} CPU": median(run[name].cpu for run in runs) for name in runs[0]}
