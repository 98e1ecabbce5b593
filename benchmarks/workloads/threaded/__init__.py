"""The measured works, a module each: what is done, by whom, and what is wanted of it."""

from benchmarks.harness.bench import Work
from benchmarks.workloads.threaded import (
    avro,
    commit,
    committer,
    direct,
    executors,
    mariadb,
    revision,
    sent,
    serial,
    totals,
    view,
)

WORKS: dict[str, Work] = {
    "commit": commit.WORK,
    "view": view.WORK,
    "totals": totals.WORK,
    "revision": revision.WORK,
    "avro": avro.WORK,
    "parquet": sent.PARQUET,
    "delta": sent.DELTA,
    "iceberg": sent.ICEBERG,
    "direct": direct.WORK,
    "executors": executors.WORK,
    "serial": serial.WORK,
    "committer": committer.WORK,
    "mariadb": mariadb.WORK,
}
"""By the name that `make bench-threads WORKS=…` knows, in the order in which they are measured."""
