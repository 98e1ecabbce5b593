"""Waiting for a cluster to recover from a broker fault."""

from __future__ import annotations

from contextlib import closing

from kafka.protocol.metadata import MetadataRequest, MetadataResponse

from ratchet.source.properties import client_settings
from ratchet.source.wire import Address, Connection, ConnectionLost
from tests.until import until


def wait_for_replicas(properties: dict[str, str], topic: str) -> None:
    """Wait until all bootstrap servers report the same leaders, and every replica in sync.

    One answer is not enough: a broker that has just resumed still reports the state from before it was frozen.
    """
    servers = properties["bootstrap.servers"].split(",")

    def agreed() -> bool:
        first, *others = (_leaders_if_in_sync(server, properties, topic) for server in servers)
        return bool(first) and all(other == first for other in others)

    until("all brokers report every replica in sync", agreed, 90)


def _leaders_if_in_sync(server: str, properties: dict[str, str], topic: str) -> dict[int, int] | None:
    host, _, port = server.rpartition(":")
    topics = [MetadataRequest.MetadataRequestTopic(name=topic)]
    request = MetadataRequest(topics=topics, allow_auto_topic_creation=False)
    try:
        with closing(Connection(Address(host, int(port)), client_settings(properties))) as connection:
            partitions = connection._ask(request, MetadataRequest, MetadataResponse).topics[0].partitions
    except ConnectionLost:
        return None
    if any(set(partition.isr_nodes) != set(partition.replica_nodes) for partition in partitions):
        return None
    return {partition.partition_index: partition.leader_id for partition in partitions}
