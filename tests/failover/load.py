"""A pipeline with many destinations, in which threads commit, maintain and close periods at the same time."""

from __future__ import annotations

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import datetime
from decimal import Decimal
from threading import Event
from typing import Any, NamedTuple

import psycopg
from sqlalchemy.exc import DBAPIError

from ratchet import Accumulate, Append, Json, Pipeline, Topic
from ratchet.errors import RatchetError
from ratchet.ledger.connection import Ledger
from ratchet.operate.periods import announcements, closing
from ratchet.operate.verification.destinations import tally
from ratchet.testing import Endpoint, Sandbox
from tests.ledger.periods.sales import HOURLY, at
from tests.operations.specs import AMOUNT, CITY, COLUMNS, DESTINATIONS
from tests.operations.stores import Site, Store
from tests.until import until

COPY, TOTALS, DIRECT = "copy", "totals", "direct"


class Output(NamedTuple):
    role: str
    kind: str
    store: Store
    destination: Any


class Load(Sandbox):
    """Each batch advances the simulated clock by an hour. Its records have that hour as their `city`."""

    def __init__(self, url: str, site: Site, kinds: dict[str, list[str]], endpoints: dict[str, Endpoint]):
        self.url, self.hour, self.outputs, self.events, self.errors = url, 0, [], [], []
        for role, names in kinds.items():
            for kind in names:
                store = DESTINATIONS[kind].store(site, f"{role}_{len(self.outputs)}")
                self.outputs.append(Output(role, kind, store, DESTINATIONS[kind].declare(store)))
        to = {role: [each.destination for each in self.outputs if each.role == role] for role in kinds}
        sinks = [
            Append("sales", columns=COLUMNS, to=to[COPY]),
            Accumulate("totals", key=CITY, sum=AMOUNT, count="n", to=to[TOTALS]),
            *(Append(f"direct_{n}", columns=COLUMNS, into=each) for n, each in enumerate(to[DIRECT])),
        ]
        source = Topic(site.name, value=Json(f"{COLUMNS}, at timestamp not null"))
        spec = Pipeline(name=site.name, source=source, sinks=sinks, close=HOURLY, lease_seconds=5)
        super().__init__(spec, deliver=True, endpoints=endpoints)

    def __enter__(self):
        self._ledger = self._stack.enter_context(Ledger(self.url))
        self.deploy(self._declared)
        return self

    def produce(self, hour: int, count: int) -> list[dict]:
        numbers = range(len(self._records), len(self._records) + count)
        common = {"city": f"h{hour}", "at": at(hour).isoformat()}
        records = [{"customer": f"c{n}", "amount": (n * 7 % 400 - 30) / 4, **common} for n in numbers]
        self._append(records)
        return records

    def step(self) -> None:
        self.produce(self.hour, 20 + self.hour % 7)
        self.hour += 1
        self.commit()

    def announce(self) -> None:
        """Do what the periods DAG does. `events` stands for Airflow's database."""
        closing.advance(self._ledger, self.spec, self._topic, at(self.hour) + HOURLY.lateness)
        if event := announcements.pending(self._ledger, self.spec.name, self.events[-1] if self.events else None):
            self.events.append(event)
            announcements.confirm(self._ledger, self.spec.name, event["event_id"], event["event_uid"])

    @contextmanager
    def running(self):
        """Repeat each task until the block ends, also after errors, as Airflow does."""
        stop = Event()

        def repeat(task, seconds):
            while not stop.wait(seconds):
                self._attempt(task)

        with ThreadPoolExecutor() as pool:
            tasks = (self.step, 0.5), (self.announce, 1), (self.maintain, 10)
            futures = [pool.submit(repeat, *task) for task in tasks]
            try:
                yield
            finally:
                stop.set()
                for future in futures:
                    future.result()

    def wait_for_closing(self) -> None:
        hour = self.hour + 1
        until("another hour is closed", lambda: self._is_closed(hour), 300)

    def drain(self) -> None:
        def is_drained():
            succeeded = [self._attempt(task) for task in (self.maintain, self.commit, self.announce)]
            return all(succeeded) and self._is_closed(self.hour)

        until("all hours are closed", is_drained, 180)

    def faults(self) -> list[str]:
        checks = tally(self._ledger, self.spec, self._open, contents=True)
        return self.verify() + [fault for check in checks for fault in check.faults]

    def check(self, *, rejected=(), repeated=()) -> None:
        """Compare all sinks and destinations with the input. Topics may have an extra copy of `repeated` records."""
        rows = Counter(_row(each) for each in self._records if each not in rejected)
        amounts = {city: [row[2] for row in rows if row[1] == city] for city in {row[1] for row in rows}}
        totals = sorted((city, sum(each), len(each)) for city, each in amounts.items())
        assert Counter(map(_row, self.query("table sales"))) == rows
        assert sorted((row["city"], row["amount_sum"], row["n"]) for row in self.query("table totals")) == totals
        for role, kind, store, _ in self.outputs:
            if role == TOTALS:
                assert sorted((row.city, row.amount, row.n) for row in store.rows()) == totals, (role, kind)
            else:
                stored = Counter(_row(row._asdict()) for row in store.rows())
                allowed = Counter(map(_row, repeated if kind == "KafkaTopic" else ()))
                assert (rows - stored, stored - rows - allowed) == ({}, {}), (role, kind)
        assert self.faults() == []

    def _is_closed(self, hour: int) -> bool:
        return bool(self.events) and datetime.fromisoformat(self.events[-1]["closed_until"]) >= at(hour)

    def _attempt(self, task) -> bool:
        try:
            task()
        except (RatchetError, DBAPIError, psycopg.Error) as error:
            print(f"{task.__name__}: {error!r}")
            self.errors.append(error)
            return False
        return True


def _row(record: dict) -> tuple:
    return record["customer"], record["city"], Decimal(record["amount"])
