"""Kills an Airflow task after it has written some of a transaction's sinks, and before it can write the last one.

A table lock stops the task at that point, so the kill does not depend on timing and needs no hook in the pipeline.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

import psutil
import psycopg
from psycopg import sql
from sqlalchemy import func, select, text

from ratchet.dev.demo.airflow_api import Dag, wait_for
from ratchet.dev.demo.project import replace_file
from ratchet.dev.demo.proof import visible_rows
from ratchet.ledger.connection import Ledger
from ratchet.ledger.schema import slices, transactions, writers
from ratchet.ledger.states import State
from ratchet.sinks.lookup import sink_of
from ratchet.spec.pipeline import Pipeline

_IS_BLOCKING = text("select exists (select from pg_locks where not granted and :pid = any(pg_blocking_pids(pid)))")


@dataclass(frozen=True)
class Kill:
    """A task that was killed, the rows that it had written to the first sink, and how many of them readers saw."""

    pid: int
    run_id: str
    txid: int
    written: int
    visible: int

    def __str__(self) -> str:
        return (
            f"killed the task `process` of run {self.run_id} with SIGKILL (pid {self.pid}).\n"
            f"It had written {self.written:,} flights of transaction {self.txid}; readers saw {self.visible:,}."
        )


class TaskKiller:
    """Kills one task, and records that in `home` so that a resumed demo does not use up the task's retries."""

    def __init__(self, ledger: Ledger, spec: Pipeline, dag: Dag, home: Path):
        self._ledger, self._name, self._dag, self._file = ledger, spec.name, dag, home / "kill.json"
        self._first, self._last = sink_of(spec, spec.sinks[0].name), sink_of(spec, spec.sinks[-1].name)
        self._view = visible_rows(spec, self._first.name)
        self._holder: psycopg.Connection | None = None
        self.kill = Kill(**json.loads(self._file.read_text())) if self._file.exists() else None

    def arm(self, ledger_url: str) -> None:
        """Block writes to the last sink, unless a task was killed already."""
        if self.kill is None:
            self._holder = psycopg.connect(ledger_url)
            self._lock(self._holder)

    def close(self) -> None:
        if self._holder is not None:
            self._holder.close()
            self._holder = None

    def poll(self) -> Kill | None:
        """Kill the task if it has reached the lock, and return the kill only then."""
        if self._holder is None:
            return None
        with self._ledger.begin() as conn:
            if not conn.scalar(_IS_BLOCKING, {"pid": self._holder.info.backend_pid}):
                return None
        for pid, run_id, txid, written in self._blocked_tasks():
            if kill_descendant(pid):
                with self._ledger.begin() as conn:
                    visible = conn.execute(select(func.count()).where(self._view.c._txid == txid)).scalar_one()
                self.kill = Kill(pid, run_id, txid, written, visible)
                replace_file(self._file, json.dumps(asdict(self.kill)))
                self.close()
                return self.kill
        # A commit or a cleanup is waiting, as happens when a load is resumed. Let it pass.
        self._holder.rollback()
        self._lock(self._holder)
        return None

    def _lock(self, holder: psycopg.Connection) -> None:
        holder.execute(sql.SQL("lock table {} in share mode").format(sql.Identifier(*self._last.home)))

    def _blocked_tasks(self) -> Iterator[tuple[int, str, int, int]]:
        """Yield the pid, run, txid and written rows of each task that has written the first sink but not the last."""
        t, s, w = transactions.c, slices.c, writers.c
        epoch = ("pipeline", "txid", "epoch")
        written = func.sum(w.rows).filter(w.sink == self._first.name)
        query = (
            select(t.run_id, t.txid, s.slice, written)
            .where(*(t[name] == s[name] for name in epoch))
            .where(*(s[name] == w[name] for name in (*epoch, "slice", "try_number")))
            .where(t.pipeline == self._name, t.revision == 0, t.state == State.OPEN, s.voted_at.is_(None))
            # The pid of a task from an earlier start may belong to another process by now.
            .where(s.tried_at > func.pg_postmaster_start_time())
            .group_by(t.run_id, t.txid, s.slice)
            .having(written > 0, func.bool_and(w.sink != self._last.name))
        )
        with self._ledger.begin() as conn:
            attempts = conn.execute(query).all()
        for run_id, txid, number, rows in attempts:
            pids = self._dag.running_pids(run_id, "process")
            # A run that loads a backlog has one task for all slices.
            if pid := pids.get(number, pids.get(0)):
                yield pid, run_id, txid, int(rows)


def kill_descendant(pid: int) -> bool:
    """Send SIGKILL to a live descendant of this process and wait for its end. Returns False for any other pid."""
    with suppress(psutil.NoSuchProcess):
        process = psutil.Process(pid)
        if psutil.Process() in process.parents() and not _has_ended(process):
            process.kill()
            return wait_for(f"process {pid} to end", lambda: _has_ended(process))
    return False


def _has_ended(process: psutil.Process) -> bool:
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True
