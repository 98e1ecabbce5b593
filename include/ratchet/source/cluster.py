"""The brokers as one: asked for the leaders of partitions, and for connections to them."""

from __future__ import annotations

import random
from collections.abc import Iterable, Mapping, Sequence
from time import monotonic
from typing import Any

from ratchet.source.wire import Address, Connection, Layout, Lost


class Cluster:
    """Finds a broker that answers; `settings` are keyword arguments of kafka-python's clients.

    Every method raises SettingsError when a broker is not trusted or refuses the login.
    """

    def __init__(self, settings: Mapping[str, Any]):
        self._settings = settings
        self._first = [_address(server) for server in settings["bootstrap_servers"]]
        self._brokers: dict[int, Address] = {}
        self._asked: Connection | None = None
        self._failed_at: dict[Address, float] = {}

    @property
    def servers(self) -> str:
        """The bootstrap servers, as people write them."""
        return ",".join(self._settings["bootstrap_servers"])

    def layout(self, topics: Sequence[str]) -> Layout:
        """Leaders and topic ids of these topics, from the first broker that answers. Raises Lost if none does."""
        if (asked := self._asked) is not None:
            try:
                return self._remember(asked.layout(topics))
            except Lost:
                self.report_failure(asked.address)
        # Any of the brokers may have died: the ones that are known from before may be there still.
        failures: list[str] = []
        for address in self.by_preference({*self._first, *self._brokers.values()}):
            try:
                self._asked = Connection(address, self._settings)
                return self._remember(self._asked.layout(topics))
            except Lost as error:
                self.report_failure(address)
                failures.append(str(error))
        raise Lost("; ".join(failures))

    def report_failure(self, address: Address) -> None:
        """Ask this broker last from now on, because a frozen one costs a whole timeout each time."""
        self._failed_at[address] = monotonic()
        # The open connection may lead to the same broker under its bootstrap name.
        self.close()

    def by_preference(self, addresses: Iterable[Address]) -> list[Address]:
        """Order addresses: advertised ones, then bootstrap names, then failed ones with the latest failure last."""
        advertised = set(self._brokers.values())
        return sorted(addresses, key=lambda a: (self._failed_at.get(a, 0), a not in advertised, random.random()))

    def connect(self, node: int) -> Connection:
        """A new connection to a broker of the last layout. Raises Lost."""
        if node not in self._brokers:
            raise Lost(f"unknown broker {node}")
        return Connection(self._brokers[node], self._settings)

    def close(self) -> None:
        """Let go of the connection that is asked for layouts."""
        if self._asked is not None:
            self._asked.close()
            self._asked = None

    def _remember(self, layout: Layout) -> Layout:
        self._brokers = layout.brokers
        return layout


def _address(server: str) -> Address:
    """Of `host:port`, `[IPv6]:port`, and both behind `PROTOCOL://`; the port is 9092 where there is none."""
    named = server.rpartition("://")[2].strip()
    host, colon, port = named.rpartition(":")
    if not colon or "]" in port:
        host, port = named, "9092"
    return Address(host.strip("[]"), int(port))
