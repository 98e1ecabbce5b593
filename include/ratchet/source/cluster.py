"""Discovers partition leaders and opens connections to them."""

from __future__ import annotations

import random
from collections.abc import Iterable, Mapping, Sequence
from time import monotonic
from typing import Any

from ratchet.source.wire import Address, ClusterMetadata, Connection, ConnectionLost


class Cluster:
    """Finds a reachable broker. `settings` are keyword arguments of kafka-python's clients.

    Methods that connect raise SettingsError if a broker is not trusted or authentication fails.
    """

    def __init__(self, settings: Mapping[str, Any]):
        self._settings = settings
        self._bootstrap = [_address(server) for server in settings["bootstrap_servers"]]
        self._brokers: dict[int, Address] = {}
        self._connection: Connection | None = None
        self._failed_at: dict[Address, float] = {}

    @property
    def servers(self) -> str:
        """The bootstrap servers, separated by commas."""
        return ",".join(self._settings["bootstrap_servers"])

    def layout(self, topics: Sequence[str]) -> ClusterMetadata:
        """Fetch leaders and topic ids from the first broker that responds. Raises ConnectionLost if none does."""
        if (connection := self._connection) is not None:
            try:
                return self._remember(connection.layout(topics))
            except ConnectionLost:
                self.report_failure(connection.address)
        # The bootstrap servers may be down, so also try the brokers from earlier metadata.
        failures: list[str] = []
        for address in self.by_preference({*self._bootstrap, *self._brokers.values()}):
            try:
                self._connection = Connection(address, self._settings)
                return self._remember(self._connection.layout(topics))
            except ConnectionLost as error:
                self.report_failure(address)
                failures.append(str(error))
        raise ConnectionLost("; ".join(failures))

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
        """Connect to a broker from the latest metadata. Raises ConnectionLost."""
        if node not in self._brokers:
            raise ConnectionLost(f"unknown broker {node}")
        return Connection(self._brokers[node], self._settings)

    def close(self) -> None:
        """Close the metadata connection."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _remember(self, layout: ClusterMetadata) -> ClusterMetadata:
        self._brokers = layout.brokers
        return layout


def _address(server: str) -> Address:
    """Parse `host:port` or `[IPv6]:port`, with an optional `PROTOCOL://` prefix. The port defaults to 9092."""
    authority = server.rpartition("://")[2].strip()
    host, colon, port = authority.rpartition(":")
    if not colon or "]" in port:
        host, port = authority, "9092"
    return Address(host.strip("[]"), int(port))
