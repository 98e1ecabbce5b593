"""A producer's view of the cluster: the leaders of partitions, the transaction coordinator, and connections to them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kafka.cluster import (
    collect_hosts,
    expand_to_canonical_bootstrap_hosts,  # pyright: ignore[reportAttributeAccessIssue]: outdated stubs
)
from kafka.errors import BrokerResponseError, for_code

from ratchet.destinations.kafka.connection import ProducerConnection
from ratchet.source.cluster import Cluster
from ratchet.source.wire import Address, ClusterMetadata, ConnectionLost


def is_transient(error: Exception) -> bool:
    """Whether the same request may succeed later, possibly at another broker."""
    return isinstance(error, ConnectionLost) or (isinstance(error, BrokerResponseError) and error.retriable)


class Brokers:
    """Caches metadata until `forget`. Methods raise ConnectionLost, SettingsError, or kafka-python's errors."""

    def __init__(self, settings: Mapping[str, Any], transactional_id: str, topic: str):
        """`settings` are keyword arguments of kafka-python's clients."""
        if settings.get("client_dns_lookup") == "resolve_canonical_bootstrap_servers_only":
            hosts = expand_to_canonical_bootstrap_hosts(collect_hosts(settings["bootstrap_servers"]))
            settings = {**settings, "bootstrap_servers": [f"{host}:{port}" for host, port, _ in hosts]}
        self._settings, self._id, self._topics = settings, transactional_id, {topic}
        self._cluster = Cluster(settings)
        self._layout: ClusterMetadata | None = None
        self._coordinator: ProducerConnection | None = None

    def leaders(self, topic: str) -> dict[int, Address]:
        """Return the leader of each partition that has one."""
        if topic not in self._topics:
            self._topics.add(topic)
            self._layout = None
        layout = self._metadata()
        if error_code := layout.topics[topic].error:
            raise for_code(error_code)()
        nodes = layout.topics[topic].leaders
        return {partition: layout.brokers[node] for partition, node in nodes.items() if node in layout.brokers}

    def connect(self, address: Address) -> ProducerConnection:
        """Open a connection, which the caller closes."""
        try:
            return ProducerConnection(address, self._settings)
        except ConnectionLost:
            self.report_failure(address)
            raise

    def connect_any(self) -> ProducerConnection:
        """Open a connection to any broker, which the caller closes."""
        addresses = list(self._metadata().brokers.values())
        if not addresses:
            raise ConnectionLost("no broker has joined the cluster")
        return self.connect(self._cluster.by_preference(addresses)[0])

    def coordinator(self) -> ProducerConnection:
        """Return the connection to the transaction coordinator."""
        if self._coordinator is None:
            self._coordinator = self.connect_any()
            try:
                address = self._coordinator.find_coordinator(self._id)
            except BaseException as error:
                self.forget_coordinator(failed=isinstance(error, ConnectionLost))
                raise
            if address != self._coordinator.address:
                self.forget_coordinator()
                self._coordinator = self.connect(address)
        return self._coordinator

    def report_failure(self, address: Address) -> None:
        """Prefer other brokers for metadata, and stop assuming that this one is the coordinator."""
        self._cluster.report_failure(address)
        if self._coordinator is not None and self._coordinator.address == address:
            self.forget_coordinator()

    def forget(self) -> None:
        """Read the metadata again when it is next needed."""
        self._layout = None

    def forget_coordinator(self, *, failed: bool = False) -> None:
        """Look for the coordinator again when it is next needed. `failed` says that it did not respond."""
        coordinator, self._coordinator = self._coordinator, None
        if coordinator is not None:
            coordinator.close()
            if failed:
                self._cluster.report_failure(coordinator.address)

    def close(self) -> None:
        """Close the connections for metadata and to the coordinator."""
        self.forget_coordinator()
        self._cluster.close()

    def _metadata(self) -> ClusterMetadata:
        if self._layout is None:
            self._layout = self._cluster.layout(sorted(self._topics))
        return self._layout
