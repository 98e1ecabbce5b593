"""Requests about consumer groups that kafka-python's admin client does not offer."""

# kafka-python's stubs are outdated.
# pyright: reportAttributeAccessIssue=false, reportCallIssue=false

from __future__ import annotations

from typing import Any

from kafka import KafkaAdminClient
from kafka.errors import UnknownTopicOrPartitionError, UnstableOffsetCommitError, for_code
from kafka.protocol.consumer import OffsetFetchRequest
from kafka.protocol.metadata import CoordinatorType, FindCoordinatorRequest

from ratchet.source.topics import Place

_OFFSETS_TOPIC = "__consumer_offsets"


def stable_offsets(admin: KafkaAdminClient, group: str) -> tuple[dict[Place, int], frozenset[Place]]:
    """Return a group's committed offsets, and the partitions whose offset an open transaction may still replace."""

    async def fetch() -> Any:
        find = FindCoordinatorRequest(key=group, key_type=CoordinatorType.GROUP.value, max_version=3)
        coordinator = await admin._manager.send(find)
        _check(coordinator.error_code, group)
        request = OffsetFetchRequest(group_id=group, topics=None, require_stable=True, min_version=2, max_version=7)
        return await admin._manager.send(request, node_id=coordinator.node_id)

    response = admin._manager.run(fetch)
    _check(response.error_code, group)
    parts = {(topic.name, part.partition_index): part for topic in response.topics for part in topic.partitions}
    pending = frozenset(place for place, part in parts.items() if part.error_code == UnstableOffsetCommitError.errno)
    for place in parts.keys() - pending:
        _check(parts[place].error_code, group)
    return {place: part.committed_offset for place, part in parts.items() if part.committed_offset >= 0}, pending


def has_no_groups(admin: KafkaAdminClient) -> bool:
    """Return whether the cluster certainly lacks the topic in which consumer groups store their offsets."""
    (topic,) = admin.describe_topics([_OFFSETS_TOPIC])
    return topic["error_code"] == UnknownTopicOrPartitionError.errno


def _check(error_code: int, group: str) -> None:
    if error_code:
        raise for_code(error_code)(f"consumer group {group!r}")
