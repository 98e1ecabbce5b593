"""Compares small runs through Airflow on a stock Spark Connect server and on ratchet's own.

Run `python -m benchmarks.stock_connect`. Times are from the trigger to the commit of 1,000 records, and are saved in
.state/bench-stock-connect/result.json. The exit status is 1 if a target is missed.
"""

from __future__ import annotations

import json
import os
import sys
import tempfile
from collections import defaultdict
from functools import partial
from itertools import product
from pathlib import Path
from statistics import median

import psycopg
from psycopg import sql

from benchmarks.harness import runner
from benchmarks.latency import RECORDS, Line
from ratchet.dev.stack import CHECKOUT, Stack
from ratchet.dev.stack.stock import make_stock
from ratchet.operate.migrate import migrate
from ratchet.spec.loading import load_pipelines

TARGETS = {"warm": 1.5, "edited": 5.0}
"""The most that a run on the stock server may take, as a multiple of a warm run on ratchet's own."""
SERVERS = {"stock": "stock_spark", "own": "ratchet_spark"}
SPEC = """
from ratchet import Append, Json, Pipeline, Topic

PIPELINE = Pipeline(
    name="{name}",
    source=Topic("{name}", value=Json("account string, amount bigint")),
    transform="ratchet_jobs.{name}:transform",
    sinks=[Append("{name}", columns="account string, amount bigint, version bigint")],
    spark="{connection}",
)
"""
TRANSFORMS = {
    "arrow": """
import pyarrow as pa

def transform(rows: pa.Table) -> dict[str, pa.Table]:
    return {{"{name}": rows.append_column("version", pa.repeat({version}, len(rows)))}}
""",
    "dataframe": """
from pyspark.sql import DataFrame, functions as F

def transform(rows: DataFrame) -> dict[str, DataFrame]:
    return {{"{name}": rows.withColumn("version", F.lit({version}).cast("long"))}}
""",
}


def write_project(dags: Path) -> None:
    for package in ("ratchet_pipelines", "ratchet_jobs"):
        (dags / package).mkdir(parents=True)
        (dags / package / "__init__.py").touch()
    (dags / "dags.py").write_text((CHECKOUT / "benchmarks/dags/measured.py").read_text())
    for kind, server in product(TRANSFORMS, SERVERS):
        name = f"{kind}_{server}"
        (dags / f"ratchet_pipelines/{name}.py").write_text(SPEC.format(name=name, connection=SERVERS[server]))
        write_transform(dags, kind, name, 0)


def write_transform(dags: Path, kind: str, name: str, version: int) -> None:
    (dags / f"ratchet_jobs/{name}.py").write_text(TRANSFORMS[kind].format(name=name, version=version))


def measure(stack: Stack, dags: Path, kind: str, phases: list[str]) -> dict[str, list[float]]:
    """Alternate between the servers, and check that every run used the current transform."""
    lines = {server: Line(f"{kind}_{server}", stack) for server in SERVERS}
    for line in lines.values():
        line.prepare()
    seconds: dict[str, list[float]] = defaultdict(list)
    versions: list[int] = []
    for number, phase in enumerate(phases):
        versions.append(number if phase == "edited" else 0)
        for server, line in lines.items():
            if phase == "edited":
                write_transform(dags, kind, line.name, number)
            line.publish(RECORDS)
            seconds[f"{server} {phase}"].append(round(line.measure().total, 2))
    query = sql.SQL("select version, count(*) from {} group by _txid, version order by _txid")
    with psycopg.connect(stack.ledger_url) as conn:
        for line in lines.values():
            rows = conn.execute(query.format(sql.Identifier(line.name))).fetchall()
            if rows != [(version, RECORDS) for version in versions]:
                raise RuntimeError(f"{line.name} committed {rows}, but the versions were {versions}")
    return seconds


def main() -> None:
    parser = runner.Parser(__doc__)
    parser.add_count("runs", 5, "warm runs of each pipeline")
    parser.add_count("edits", 2, "runs after an edit")
    options, home = parser.start(), runner.empty_home("bench-stock-connect")
    dags = home / "dags"
    write_project(dags)
    sys.path.append(str(dags))
    os.environ.pop("RATCHET_PIPELINES", None)
    phases = ["first", *["warm"] * options.runs, *["edited"] * options.edits]
    with (
        tempfile.TemporaryDirectory() as empty_cache,
        Stack(home / "stock", {"connect"}, alter=partial(make_stock, home=home)) as stock,
    ):
        env = {
            "AIRFLOW__CORE__DAGS_FOLDER": str(dags),
            "AIRFLOW_CONN_STOCK_SPARK": json.dumps({"conn_type": "spark_connect", "host": stock.spark}),
            "PYTHONPATH": str(dags),
            "TMPDIR": empty_cache,
        }
        with Stack(home / "own", env=env) as stack:
            migrate(stack.ledger_url, load_pipelines().values())
            results = {kind: measure(stack, dags, kind, phases) for kind in TRANSFORMS}
    runner.save(home / "result.json", results)
    missed = False
    for kind, seconds in results.items():
        for name, samples in seconds.items():
            print(f"{kind}, {name}: median {median(samples):.2f} s of {samples}")
        for phase, target in TARGETS.items():
            ratio = median(seconds[f"stock {phase}"]) / median(seconds["own warm"])
            missed |= ratio > target
            print(f"{kind}, stock {phase} / own warm: {ratio:.2f}, target {target}{' MISSED' * (ratio > target)}")
    sys.exit(missed)


if __name__ == "__main__":
    main()
