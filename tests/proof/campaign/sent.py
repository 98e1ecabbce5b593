"""The pipelines with destinations: how they are reached, what a person does after a restore, and what they have."""

from __future__ import annotations

import json
import re
import shutil
from contextlib import suppress
from pathlib import Path

import psycopg
from confluent_kafka.admin import AdminClient

from ratchet import Custom, KafkaTopic, KafkaTopics
from ratchet.dev.stack.ports import HOST
from ratchet.sinks.lookup import sinks_of
from ratchet.spec.destination import DeclaredDestination
from ratchet.testing import Endpoint
from tests.mariadb import PASSWORD, MariaDB
from tests.proof.faults.world import World
from tests.proof.witness.outside import Reach, unlike, unlike_all
from tests.until import until

from .direct import delete_rows_after
from .line import GIVEN_UP, CampaignLine
from .participants import differences
from .producers import create_topics
from .record import SentRecord

DATABASE, CATALOG, MARIA = "elsewhere", "lakehouse", "maria"
ATTACH_SECONDS, VERIFY_SECONDS = 300, 600
PARTITIONS = 2
FIRST = 20
"""How many differences of a destination are named."""


class DeliveringLine(CampaignLine):
    """A pipeline with destinations, which keep their contents when the ledger is restored from a backup."""

    def __init__(self, name: str, world: World, deployed: Path):
        super().__init__(name, world.stack, world.holds, deployed)
        self._destinations = [to for sink in self.spec.sinks for to in sink.destinations]
        self._to_attach: dict[str, DeclaredDestination] = {}

    def ready(self) -> None:
        self._make_topics()
        super().ready()

    def command(self, *said: str, seconds: float = 60, env: dict[str, str] | None = None) -> str:
        return super().command(*said, seconds=seconds, env={"RATCHET_KAFKA": json.dumps(self._kafka), **(env or {})})

    def restored(self) -> None:
        super().restored()
        self._to_attach = {to.address: to for to in self._destinations}

    def attach(self) -> str | None:
        """Attach one destination that may be ahead of the restored ledger, as documented; None if there is none."""
        for address, to in [*self._to_attach.items()]:
            self._attach(to)
            del self._to_attach[address]
            return address
        return None

    def _attach(self, to: DeclaredDestination) -> None:
        self.command("attach", self.name, to.address, self._reset(to), "--reason", GIVEN_UP, seconds=ATTACH_SECONDS)

    def _reset(self, to: DeclaredDestination) -> str:
        """Remove what ratchet cannot remove from a destination, and return the option for `attach`."""
        if topics := _topics_of(to):
            for topic in topics:
                self._remove(topic)
            self._make_topics()
        return "--anew"

    def _reach(self) -> Reach:
        return Reach(self._url, self._kafka, {})

    def is_drained(self) -> bool:
        return super().is_drained() and not self._behind()

    def sent(self) -> list[SentRecord]:
        """What each destination has, held against what readers see in the ledger's database."""
        return [
            SentRecord(f"{sink.name} to {to.kind}", other.rows, len(other.said), other.said[:FIRST])
            for sink, to, other in unlike_all(self.spec, self._reach())
        ]

    def counted(self) -> list[str]:
        """What `ratchet verify --destinations` has found, in a line; nothing where it finds nothing."""
        try:
            self.command("verify", self.name, "--destinations", seconds=VERIFY_SECONDS)
        except AssertionError as error:
            return [f"{self.name}: verify --destinations: {' '.join(str(error).split())}"]
        return []

    def _behind(self) -> bool:
        query = (
            "select from ratchet.destinations d join ratchet.pipelines p using (pipeline) "
            "where pipeline = %s and (d.step < p.step or d.detached_at is not null)"
        )
        return self._ledger.execute(query, [self.name]).fetchone() is not None

    def _make_topics(self) -> None:
        """Make those that are not there."""
        topics = [topic for to in self._destinations for topic in _topics_of(to)]
        create_topics(self._kafka, dict.fromkeys(topics, PARTITIONS))

    def _remove(self, topic: str) -> None:
        def is_gone() -> bool:
            with suppress(Exception):
                for removed in admin.delete_topics([topic]).values():
                    removed.result(30)
            return topic not in admin.list_topics(timeout=30).topics

        admin = AdminClient(dict(self._kafka))
        until(f"topic {topic} is gone", is_gone, 120)


class SentLine(DeliveringLine):
    """The pipeline `sent`, which delivers to PostgreSQL, an Iceberg catalog, Kafka, MariaDB and directories."""

    def __init__(self, world: World, deployed: Path, mariadb: MariaDB):
        super().__init__("sent", world, deployed)
        self._url_there = world.stack.database_url(DATABASE)
        # Airflow's processes come by the proxy.
        self._by_proxy = re.sub(r":\d+/", f":{world.network.proxies['postgres'].port}/", self._url_there)
        mariadb.run("create database sent")
        self._maria = {"login": "debezium", "password": PASSWORD, "port": mariadb.port, "schema": "sent"}
        self._warehouse = f"file://{world.holds}/warehouse"
        self._direct = {sink.into.address for sink in self.spec.sinks if sink.is_direct}
        self._to_replay: dict[int, int] | None = {}
        """The revision at which each transaction differed after a restore; None until that has been looked at."""

    def ready(self) -> None:
        with psycopg.connect(self._url, autocommit=True) as conn:
            conn.execute(f"create database {DATABASE}")
        at = psycopg.conninfo.conninfo_to_dict(self._by_proxy)
        login = {"host": at["host"], "port": int(at["port"]), "login": at["user"], "password": at["password"]}
        database = {"connection_id": DATABASE, "conn_type": "postgres", **login, "schema": DATABASE}
        extra = json.dumps(self._catalog(self._by_proxy))
        maria = {"connection_id": MARIA, "conn_type": "mysql", "host": HOST, **self._maria}
        for said in (database, maria, {"connection_id": CATALOG, "conn_type": "iceberg", "extra": extra}):
            self._ok(self._http.post("/connections", json=said))
        super().ready()

    def command(self, *said: str, seconds: float = 60, env: dict[str, str] | None = None) -> str:
        catalog = {"url": "", "extra": self._catalog(self._url_there)}
        reached = json.dumps(
            {DATABASE: {"url": self._url_there}, CATALOG: catalog, MARIA: {"url": HOST, **self._maria}}
        )
        return super().command(*said, seconds=seconds, env={"RATCHET_CONNECTIONS": reached, **(env or {})})

    def restored(self) -> None:
        super().restored()
        self._to_replay = None

    def attach(self) -> str | None:
        return super().attach() or self._replay_differing()

    def _reset(self, to: DeclaredDestination) -> str:
        if (to.address in self._direct or isinstance(to, Custom)) and not self._is_detached(to.address):
            self.command("detach", self.name, to.address, "--reason", GIVEN_UP)
        if isinstance(to, Custom):
            shutil.rmtree(to.target, ignore_errors=True)
        if to.address in self._direct:
            delete_rows_after(self._head(), to, self._reach().catalogs)
            return "--from-here"
        return super()._reset(to)

    def _replay_differing(self) -> str | None:
        """Replay the transactions whose rows in a direct sink are not the restored ledger's, once for each restore."""
        query = (
            "select txid, max(revision) as revision from ratchet.transactions "
            "where pipeline = %s and applied is not null group by txid"
        )
        revisions = {row.txid: row.revision for row in self._ledger.execute(query, [self.name])}
        if self._to_replay is None:
            head, sinks, by = self._head(), sinks_of(self.spec), self._reach()
            lines = [line for sink in sinks if sink.is_direct for line in unlike(sinks[0], sink.into, by).said]
            txids = {int(re.search(r"(\d+)\), \d+ times", line)[1]) for line in lines}
            self._to_replay = {txid: revisions.get(txid, 0) for txid in txids if txid <= head}
        self._to_replay = {txid: seen for txid, seen in self._to_replay.items() if revisions.get(txid, 0) <= seen}
        if self._to_replay and not self.waiting_replays() and not self.unfinished():
            self.command("replay", self.name, "--from", str(min(self._to_replay)), "--voided", "--reason", GIVEN_UP)
        return f"transactions {sorted(self._to_replay)} await a replay" if self._to_replay else None

    def _head(self) -> int:
        row = self._ledger.execute("select txid from ratchet.heads where pipeline = %s", [self.name]).fetchone()
        return row.txid if row else 0

    def _is_detached(self, address: str) -> bool:
        query = "select from ratchet.destinations where destination = %s and detached_at is not null"
        return self._ledger.execute(query, [address]).fetchone() is not None

    def _reach(self) -> Reach:
        by_psycopg = self._url_there.replace("postgresql:", "postgresql+psycopg:", 1)
        return Reach(
            self._url,
            self._kafka,
            {DATABASE: self._url_there},
            {CATALOG: self._catalog(by_psycopg)},
            Endpoint(HOST, **self._maria),
        )

    def counted(self) -> list[str]:
        with psycopg.connect(self._url) as conn:
            wrong = differences(conn)
        return wrong or super().counted()

    def _catalog(self, url: str) -> dict[str, str]:
        return {"type": "sql", "uri": url, "warehouse": self._warehouse}


def _topics_of(to: DeclaredDestination) -> tuple[str, ...]:
    return to.topics if isinstance(to, KafkaTopic | KafkaTopics) else ()
