"""Kills a process before and after each durable step of keeping, copying, deleting, erasing and correcting records.

The processes run the code of Spark's tasks, Airflow's tasks and the commands on PostgreSQL, with a simulated topic.
Each trial starts from a copy of the same database, and ends with a replay while the topic is unreadable.
"""

from __future__ import annotations

import multiprocessing
import os
import re
import signal
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from io import BytesIO
from itertools import count
from typing import Any, Self
from unittest.mock import patch
from uuid import uuid4

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from sqlalchemy import make_url

from ratchet import Accumulate, Append, Json, Pipeline, Topic
from ratchet.ledger.connection import Ledger
from ratchet.ledger.times.time_range import Period
from ratchet.ledger.work import OffsetRange, SliceWork, Vote
from ratchet.operate import actions
from ratchet.operate.deletion.erase_records import erase_records
from ratchet.operate.kept import deletion
from ratchet.operate.migrate import migrate
from ratchet.operate.replays import plan, replay
from ratchet.testing import Record, Sandbox
from tests.proof.kept_records import UNLIMITED, SimulatedKafka, batch_at, maintain_kept
from tests.proof.witness.chunks import CHUNKS, ERASURES, positions_in

from .inject.ratchet_points import hook
from .points import COMMAND, Armoury, Point, read_trace

pytestmark = [pytest.mark.all, pytest.mark.invariant("I1", "I3", "I9"), pytest.mark.timeout(1800)]

NAME, AUDIT = "payments", ("a test", "operator")
SPEC = Pipeline(
    name=NAME,
    source=Topic(NAME, key="customer string", value=Json("cents bigint, at timestamp")),
    sinks=[
        Append("paid", columns="customer string, cents bigint"),
        Accumulate("totals", key="customer string", sum="cents bigint"),
    ],
    event_time="at",
    max_records=3,
    slice_records=3,
)
CUSTOMERS = ["Zoë", "李雷", "Zoë", "O'Neil", "Zoë", "李雷"]
"""By offset."""
RECORDS = [Record({"cents": -(7**n), "at": f"2025-03-0{n + 1}T23:30:00Z"}, name) for n, name in enumerate(CUSTOMERS)]
FIRST, SECOND, ERASED = {1: [0, 1, 2]}, {2: [3, 4, 5]}, {1: [1], 2: [3, 5]}
"""Offsets by txid."""
BOTH = FIRST | SECOND
WRITES = re.compile(r"(INSERT|UPDATE|DELETE) ratchet\.(kept_|row_chunks|record_erasures|event_ranges)")


class Payments(Sandbox):
    """Works in an existing database, so that one process can take over from another."""

    def __init__(self, url: str, keep_records: Any, records: int = len(RECORDS)):
        super().__init__(SPEC)
        self.url, self.spec = url, SPEC.model_copy(update={"keep_records": keep_records})
        self._topics, self._runs = [NAME], count(uuid4().int % 10**12)
        self._append(RECORDS[:records])

    def __enter__(self) -> Self:
        self._ledger = self._stack.enter_context(Ledger(self.url))
        return self

    def _job(self, work: SliceWork) -> Vote:
        if work.keeps:
            # A losing attempt.
            super()._job(work)
        return super()._job(work)

    def prepare(self) -> None:
        with patch("ratchet.testing.sandbox.commit", side_effect=InterruptedError), suppress(InterruptedError):
            self.commit()

    def prepare_replay(self) -> None:
        replay.ask(self._ledger, self.spec, 1, 1, *AUDIT)
        self.prepare()

    def void(self) -> None:
        if self.query("select from ratchet.transactions where state = 'PREPARED'"):
            actions.void(self._ledger, self.spec, 2, *AUDIT)
        self.maintain()

    def maintain_kept(self, passes: Sequence[float] = (0, UNLIMITED)) -> None:
        def fetch(ranges: Sequence[OffsetRange]) -> pa.RecordBatch:
            return batch_at({(0, n): RECORDS[n] for r in ranges for n in range(r.from_offset, r.until_offset)})

        for seconds in passes:
            maintain_kept(
                self._ledger, self.spec, SimulatedKafka(self._topic().topics.ids, self._topic, fetch), seconds
            )

    def prune(self) -> None:
        if self.kept():
            deletion.prune_kept(self._ledger, self.spec, *AUDIT)

    def erase(self) -> None:
        if not self.query(ERASURES):
            erase_records(self._ledger, self.spec, {"customer": "Zoë"}, *AUDIT)
        self.commit()

    def replay_day(self) -> None:
        if not self.query("select from ratchet.replays union all select from ratchet.transactions where revision > 0"):
            day = Period(datetime(2025, 3, 2, tzinfo=UTC), datetime(2025, 3, 3, tzinfo=UTC))
            with self._ledger.snapshot() as conn:
                selected = plan.plan(conn, self.spec, plan.Selection(day))
            plan.queue(self._ledger, self.spec, selected, *AUDIT)
        self.commit()
        assert self.query("select owners from ratchet.transactions where revision > 0") == [{"owners": [0, 1]}]

    def in_row_chunks(self) -> dict[int, list[int]]:
        offsets = dict[int, list[int]]()
        for chunk in self.query("select txid, data from ratchet.row_chunks"):
            rows = pq.read_table(BytesIO(chunk["data"]), use_threads=False)
            offsets[chunk["txid"]] = sorted(offsets.get(chunk["txid"], []) + rows["_offset"].to_pylist())
        return offsets

    def kept(self) -> dict[int, list[int]]:
        offsets = {row["txid"]: [] for row in self.query("select txid from ratchet.kept_manifests")}
        for chunk in self.query(CHUNKS):
            assert chunk["is_named"] != chunk["is_registered"], chunk
            if chunk["is_named"]:
                offsets[chunk["txid"]] += [offset for _, offset in positions_in(0, chunk["data"])]
        return offsets

    def loaded(self) -> dict[int, list[int]]:
        offsets, totals = dict[int, list[int]](), Counter[str]()
        for row in self.query("select * from paid order by _offset"):
            assert (row["customer"], row["cents"]) == (CUSTOMERS[row["_offset"]], -(7 ** row["_offset"]))
            offsets.setdefault(row["_txid"], []).append(row["_offset"])
            totals[row["customer"]] += row["cents"]
        assert {row["customer"]: row["cents_sum"] for row in self.query("select * from totals")} == totals
        return offsets


@dataclass(frozen=True)
class Scenario:
    action: Callable[[Payments], object]
    states: list[tuple[dict[int, list[int]], dict[int, list[int]]]]
    """The kept and the loaded offsets that a kill can leave, from the initial state to the final one."""
    required: list[str]
    """Patterns of steps that the trace must have. They are killed in addition to WRITES."""
    keep_records: Any = "forever"
    setup: Callable[[Payments], object] = lambda _: None


_DELETED = [(BOTH, BOTH), (SECOND, BOTH), ({}, BOTH)]
SCENARIOS = {
    "load": Scenario(
        Payments.commit,
        [(FIRST, FIRST), (BOTH, BOTH)],
        [
            "INSERT ratchet.kept_chunks",
            "cast_vote: COMMIT",
            "DELETE ratchet.kept_chunks",
            "INSERT ratchet.kept_manifests",
        ],
    ),
    "void": Scenario(Payments.void, [(FIRST, FIRST)], ["DELETE ratchet.kept_chunks"], setup=Payments.prepare),
    "copy": Scenario(
        Payments.maintain_kept,
        [({}, BOTH), (BOTH, BOTH)],
        ["INSERT ratchet.kept_copies", "INSERT ratchet.kept_manifests"],
    ),
    "expiry": Scenario(Payments.maintain_kept, _DELETED, ["DELETE ratchet.kept_manifests"], timedelta(microseconds=1)),
    "prune": Scenario(Payments.prune, _DELETED, ["DELETE ratchet.kept_manifests"], None),
    "erasure": Scenario(
        Payments.erase,
        [(BOTH, BOTH), (ERASED, BOTH), (ERASED, ERASED | SECOND), (ERASED, ERASED)],
        ["UPDATE ratchet.kept_manifests", "INSERT ratchet.replays", "mark_replayed", "mark_complete"],
        setup=Payments.prepare_replay,
    ),
    "dated replay": Scenario(
        Payments.replay_day,
        [(BOTH, BOTH)],
        ["INSERT ratchet.replays", "INSERT ratchet.row_chunks", "cast_vote: COMMIT", "DELETE ratchet.row_chunks"],
    ),
}


def run_action(directory: str, url: str, name: str) -> None:
    hook.install(directory, COMMAND, NAME)
    with (
        patch.object(deletion, "BATCH_TRANSACTIONS", 1),
        patch("ratchet.operate.kept.copying.STEP_SECONDS", UNLIMITED),
        Payments(url, SCENARIOS[name].keep_records) as pipeline,
    ):
        SCENARIOS[name].action(pipeline)


@contextmanager
def copy_of(url: str) -> Iterator[str]:
    original, name = make_url(url), f"trial_{os.getpid()}"
    with psycopg.connect(url, dbname="postgres", autocommit=True) as conn:
        conn.execute(f"create database {name} template {original.database} strategy file_copy")
        try:
            yield original.set(database=name).render_as_string(hide_password=False)
        finally:
            conn.execute(f"drop database {name} with (force)")


def run_trial(template: str, armoury: Armoury, name: str, point: Point | None) -> int:
    """Kill the action at a point and recover. Returns the number of the state that the kill has left."""
    # A forked process inherits the compiled statements, which would otherwise take most of its time.
    scenario, processes = SCENARIOS[name], multiprocessing.get_context("fork")
    with copy_of(template) as url, Payments(url, scenario.keep_records) as pipeline:
        ticket = point and armoury.arm(NAME, point)
        process = processes.Process(target=run_action, args=(str(armoury.directory), url, name), daemon=True)
        process.start()
        process.join(180)
        assert process.exitcode == (-signal.SIGKILL if point else 0), point
        if ticket:
            armoury.disarm(NAME, ticket)
        state = pipeline.kept(), pipeline.loaded()
        assert state in scenario.states, point
        assert state[0] != ERASED or state[1] == ERASED or any(e["is_pending"] for e in pipeline.query(ERASURES)), point

        pipeline.query("update ratchet.transactions set lease_until = now() where state in ('OPEN', 'PREPARED')")
        scenario.action(pipeline)
        pipeline.maintain()
        assert (pipeline.kept(), pipeline.loaded()) == scenario.states[-1], point
        assert pipeline.in_row_chunks() == scenario.states[-1][1], point
        assert all(chunk["is_named"] for chunk in pipeline.query(CHUNKS)), point
        assert all(erasure["is_complete"] for erasure in pipeline.query(ERASURES)), point
        if kept := scenario.states[-1][0]:
            with patch.object(pipeline, "_fetch", None):
                pipeline.replay(1 if name == "copy" else max(kept))
            assert pipeline.loaded() == kept, point
        assert pipeline.verify() == [], point
    return scenario.states.index(state)


def durable_steps(armoury: Armoury, required: list[str]) -> Iterator[str]:
    """Yield the traced writes, and the COMMIT of each database transaction that has one."""
    writing = set()
    for passed in (each for each in read_trace(armoury.trace) if each.point.side == "before"):
        step = passed.point.name
        is_selected = WRITES.search(step) or any(each in step for each in required)
        if ": COMMIT" in step and (is_selected or passed.backend in writing):
            writing.discard(passed.backend)
            yield step
        elif is_selected:
            writing.add(passed.backend)
            # Between two commits, a repeated statement adds nothing.
            if passed.point.occurrence == 1:
                yield step


@pytest.mark.parametrize("name", SCENARIOS)
def test_a_kill_at_every_step(ledger_url, tmp_path, name):
    scenario, armoury = SCENARIOS[name], Armoury(tmp_path)
    kept, loaded = scenario.states[0]
    migrate(ledger_url, [SPEC])
    with Payments(ledger_url, "forever" if kept else None, 3 * len(loaded)) as pipeline:
        pipeline.commit()
    with Payments(ledger_url, "forever") as pipeline:
        scenario.setup(pipeline)
    armoury.trace.touch()
    run_trial(ledger_url, armoury, name, None)
    steps = list(durable_steps(armoury, scenario.required))
    armoury.trace.unlink()
    assert [each for each in scenario.required if not any(each in step for step in steps)] == []
    states = {run_trial(ledger_url, armoury, name, Point(step, side)) for step in steps for side in ("before", "after")}
    assert states == set(range(len(scenario.states)))
    print(f"{2 * len(steps)} kill points", *steps, sep="\n")
