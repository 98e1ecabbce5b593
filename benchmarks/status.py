"""`python -m benchmarks.status --baseline REVISION`: time `ratchet status` on a long history, beside an older revision.

The baseline writes the ledger, and this checkout upgrades a copy. The two commands then run in turns, without Kafka.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import psycopg
from sqlalchemy import make_url

from benchmarks.harness.runner import Parser
from benchmarks.replay.baseline import export
from ratchet.dev.stack import CHECKOUT, Stack

SPEC = """
from ratchet import Append, Json, Pipeline, Topic, Upsert
sinks = [Append("orders", columns="id int"), {}]
PIPELINE = Pipeline(name="shop", source=Topic("shop", value=Json("id int, n int not null")), sinks=sinks)
"""
CASES = {"up to date": "", "with a new Upsert": 'Upsert("latest", key="id int", columns="n int not null", order="n")'}
LOAD = """
import os, sys
try:
    from benchmarks.workloads.past import grow
except ModuleNotFoundError:  # The baseline may predate this package.
    from benchmarks.past import grow
from pipelines.shop import PIPELINE
from ratchet.ledger.connection import Ledger
from ratchet.testing import Sandbox
box = Sandbox(PIPELINE)
box.url = os.environ["RATCHET_LEDGER_URL"]
box._ledger = Ledger(box.url)
box.deploy(PIPELINE)
box.commit([{"id": 1, "n": 1}])
grow(box.url, "shop", int(sys.argv[1]))
"""


def seconds(project: Path, checkout: Path, url: str, *arguments: str) -> float:
    path = os.pathsep.join(map(str, (project, checkout / "include", checkout)))
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": path, "RATCHET_LEDGER_URL": url}
    started = time.monotonic()
    subprocess.run([sys.executable, *arguments], cwd=project, env=environment, stdout=subprocess.DEVNULL, check=True)
    return time.monotonic() - started


def compare(home: Path, server: str, revision: str, transactions: int, runs: int) -> None:
    old, new = (make_url(server).set(database=name).render_as_string(hide_password=False) for name in ("old", "new"))
    sides = {revision: (export(revision, home / "baseline"), old), "this checkout": (CHECKOUT, new)}
    spec = home / "pipelines" / "shop.py"
    spec.parent.mkdir()
    spec.with_name("__init__.py").touch()
    spec.write_text(SPEC.format(""))
    with psycopg.connect(server, autocommit=True) as conn:
        conn.execute('create database "old"')
        seconds(home, *sides[revision], "-c", LOAD, str(transactions))
        with psycopg.connect(old, autocommit=True) as ledger:
            ledger.execute("vacuum analyze")
        conn.execute('create database "new" template "old"')
    print(f"upgrade: {seconds(home, CHECKOUT, new, '-m', 'ratchet', 'migrate'):.1f} s")
    for case, sink in CASES.items():
        spec.write_text(SPEC.format(sink))
        for side in sides.values():
            seconds(home, *side, "-m", "ratchet", "migrate")
        for command in ("status", "status shop", "status shop --all"):
            samples = {name: list[float]() for name in sides}
            for _ in range(runs):
                for name, side in sides.items():
                    samples[name].append(seconds(home, *side, "-m", "ratchet", *command.split()))
            print(f"{case}, {command}:", ", ".join(f"{name} {median(each):.2f} s" for name, each in samples.items()))


def main() -> None:
    parser = Parser(__doc__, transactions=100_000, runs=7)
    parser.add_argument("--baseline", required=True, help="the git revision to compare with")
    options = parser.start()
    with TemporaryDirectory(prefix="ratchet-status-") as name:
        home = Path(name)
        # When root runs the benchmark, PostgreSQL runs as another user.
        home.chmod(0o755)
        with Stack(home / "stack", {"postgres"}, say=lambda _: None) as stack:
            compare(home, stack.ledger_url, options.baseline, options.transactions, options.runs)


if __name__ == "__main__":
    main()
