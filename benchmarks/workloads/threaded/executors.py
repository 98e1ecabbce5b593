"""A direct write to Delta Lake on a standalone Spark cluster, with one executor and then with two."""

from __future__ import annotations

from functools import partial

from benchmarks.backlog import Backlog
from benchmarks.harness.bench import Bench, Figures, Work
from benchmarks.workloads.threaded.direct import drain_into
from ratchet.dev.stack import Stack
from ratchet.dev.stack.connect import run_on_cluster
from ratchet.dev.stack.server import Server


def _measure(bench: Bench) -> Figures:
    return {name: runs for count in bench.sizes((1, 2)) for name, runs in _with_executors(bench, count).items()}


def _with_executors(bench: Bench, executors: int) -> Figures:
    def join_cluster(server: Server) -> None:
        if server.name == "connect":
            url, conf = cluster.spark_master
            run_on_cluster(server, url, {**conf, "spark.cores.max": str(executors)})

    home = bench.stack.home / "cluster"
    cluster = Stack(home, {"standalone", "connect"}, lasting=not bench.is_smoke, alter=join_cluster)
    with cluster:
        return bench.alternate(bench.backlog(bench.records), [partial(_drain, bench, cluster, executors)])


def _drain(bench: Bench, cluster: Stack, executors: int, backlog: Backlog) -> dict[str, float]:
    return {f"{executors} × one core": drain_into(bench, "delta", backlog, cluster.spark)[0]}


WORK = Work("Direct write on a standalone cluster", frozenset({"postgres", "kafka"}), _measure, ())
