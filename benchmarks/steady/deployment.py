"""A stack of small pipelines, with a producer and the queries that measure them."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any, LiteralString

import httpx
import psycopg
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from psycopg import sql

from ratchet.dev.stack import Stack

_TICKS_PER_SECOND, _RECORDS_PER_TICK = 10, 5
_TIMEOUT_SECONDS = 600
_SPEC = """from datetime import timedelta
from ratchet import Append, Arrivals, Json, Pipeline, Topic
C = "id bigint, sent double"
PIPELINE = Pipeline(name="{0}", source=Topic("{0}", value=Json(C)), sinks=[Append("{0}", columns=C)], runs={1})
"""


class Deployment:
    def __init__(self, stack: Stack, ledger: psycopg.Connection[Any], airflow: psycopg.Connection[Any]):
        self._home, self._ledger, self._airflow = stack.home, ledger, airflow
        self._api = f"{stack.airflow_url}/api/v2"
        self._producer = Producer({**stack.kafka, "log_level": 0, "enable.idempotence": True})
        self._sent: Counter[str] = Counter()

    def produce(self, names: Sequence[str], seconds: float) -> None:
        start = time.monotonic()
        for tick in range(max(round(seconds * _TICKS_PER_SECOND), 1)):
            for name in [*names] * _RECORDS_PER_TICK:
                self._producer.produce(name, b'{"id":%d,"sent":%f}' % (self._sent[name], time.time()))
                self._sent[name] += 1
            self._producer.poll(0)
            time.sleep(max(0, start + (tick + 1) / _TICKS_PER_SECOND - time.monotonic()))
        self._producer.flush()

    def produce_at(self, name: str, at: datetime, records: int) -> None:
        """Produce records with a Kafka timestamp in the past."""
        for _ in range(records):
            value = b'{"id":%d,"sent":%f}' % (self._sent[name], at.timestamp())
            self._producer.produce(name, value, timestamp=round(at.timestamp() * 1000))
            self._sent[name] += 1
            if self._sent[name] % 50_000 == 0:
                self._producer.flush()
        self._producer.flush()

    def start_backfill(self, name: str, first: datetime, last: datetime, active: int) -> None:
        body = {"dag_id": name, "from_date": first.isoformat(), "to_date": last.isoformat(), "max_active_runs": active}
        httpx.post(f"{self._api}/backfills", json=body, timeout=120).raise_for_status()

    def backfill_runs(self, name: str) -> tuple[int, int]:
        """Count the successful and the unfinished Backfill runs."""
        query = """
            select count(*) filter (where state = 'success'), count(*) filter (where state in ('queued', 'running'))
            from dag_run where dag_id = %s and run_type = 'backfill'
        """
        return self._airflow.execute(query, [name]).fetchall()[0]

    def replayed_rows(self, name: str) -> int:
        query = sql.SQL("""
            select count(*) from {} where _txid in (
                select txid from ratchet.transactions where pipeline = %s and revision > 0 and state = 'COMMITTED'
            )
        """)
        return self._ledger.execute(query.format(sql.Identifier(name)), [name]).fetchall()[0][0]

    def drain(self, names: Sequence[str]) -> None:
        """Wait until all runs have ended, and check that every record was loaded once."""
        for name in names:
            _wait(f"the records of {name}", lambda name=name: self._counts(name)[0] >= self._sent[name])
        active = "select count(*) from dag_run where dag_id = any(%s) and state in ('queued', 'running')"
        _wait("the last runs", lambda: not _scalar(self._airflow, active, [*names]))
        for name in names:
            if (counts := self._counts(name)) != (self._sent[name],) * 2:
                raise SystemExit(f"{name} has {counts[0]} rows and {counts[1]} ids for {self._sent[name]} records.")

    def _counts(self, name: str) -> tuple[int, int]:
        query = sql.SQL("select count(*), count(distinct id) from {}").format(sql.Identifier(name))
        return self._ledger.execute(query).fetchall()[0]

    def ages(self, names: Sequence[str], start: float, end: float) -> list[float]:
        """Return the seconds from send to commit of each record that was sent in this period."""
        query = sql.SQL("""
            select extract(epoch from committed_at) - sent
            from {} join ratchet.transactions on pipeline = %s and txid = _txid where sent between %s and %s
        """)
        results = (self._ledger.execute(query.format(sql.Identifier(name)), (name, start, end)) for name in names)
        return [age for rows in results for (age,) in rows]

    def runs(self, names: Sequence[str]) -> int:
        return _scalar(self._airflow, "select count(*) from dag_run where dag_id = any(%s)", [*names])

    def usage(self, names: Sequence[str]) -> dict[str, int]:
        """Return the totals that grow with every run."""
        folders = (self._home / "airflow" / "logs" / f"dag_id={name}" for name in names)
        logs = [path.stat().st_size for folder in folders for path in folder.rglob("*") if path.is_file()]
        size = """
            select sum(pg_total_relation_size(oid))::bigint from pg_class
            where relkind = 'r' and relnamespace = %s::regnamespace
        """
        skips = "select count(*) from task_instance where dag_id = any(%s) and task_id = 'begin' and state = 'skipped'"
        return {
            "skips": _scalar(self._airflow, skips, [*names]),
            "metadata_bytes": _scalar(self._airflow, size, "public"),
            "ledger_bytes": _scalar(self._ledger, size, "ratchet"),
            "log_files": len(logs),
            "log_bytes": sum(logs),
        }


@contextmanager
def deploy(home: Path, runs: Mapping[str, str]) -> Iterator[Deployment]:
    """Start a new stack in `home`. `runs` has the source code of each pipeline's `runs` argument."""
    shutil.rmtree(home, ignore_errors=True)
    package = home / "specs" / "steady_pipelines"
    package.mkdir(parents=True)
    (package / "__init__.py").touch()
    for name, argument in runs.items():
        (package / f"{name}.py").write_text(_SPEC.format(name, argument))
    # A baseline's code is on PYTHONPATH.
    path = os.pathsep.join(filter(None, (str(package.parent), os.environ.get("PYTHONPATH"))))
    env = {"PYTHONPATH": path, "RATCHET_PIPELINES": package.name}

    def prepare(stack: Stack) -> None:
        admin = AdminClient({**stack.kafka})
        for creation in admin.create_topics([NewTopic(name, 2, 1) for name in runs]).values():
            creation.result()
        environment = {**os.environ, **env, "RATCHET_LEDGER_URL": stack.ledger_url}
        command = [sys.executable, "-m", "ratchet", "migrate"]
        subprocess.run(command, env=environment, check=True, stdout=subprocess.DEVNULL)

    with (
        Stack(home, env=env, before_airflow=prepare, lasting=True) as stack,
        psycopg.connect(stack.ledger_url, autocommit=True) as ledger,
        psycopg.connect(stack.database_url("airflow"), autocommit=True) as airflow,
    ):
        yield Deployment(stack, ledger, airflow)


def _scalar(conn: psycopg.Connection[Any], query: LiteralString, parameter: object) -> int:
    return conn.execute(query, [parameter]).fetchall()[0][0]


def _wait(subject: str, is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    while not is_done():
        if time.monotonic() > deadline:
            raise SystemExit(f"Timed out after {_TIMEOUT_SECONDS} s waiting for {subject}. See the stack's logs.")
        time.sleep(1)
