"""Fetches the offsets, retention settings, sizes and record timestamps of many topics."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from time import monotonic

import kafka.errors as client_errors
from kafka import IsolationLevel, KafkaConsumer, OffsetSpec, TopicPartition  # pyright: ignore[reportAttributeAccessIssue]: outdated stubs
from kafka.admin import ConfigResource, ConfigResourceType

from ratchet.source.client import TIMEOUT_MS, Client

Place = tuple[str, int]
"""(topic, partition)."""
TIMESTAMP_TIMEOUT_MS = 3_000
"""The timeout for reading timestamps. It is short because a user is waiting."""


@dataclass(frozen=True)
class Ends:
    """A topic's log start offset (`beginning`) and last stable offset (`stable`), by partition.

    `retention_ms` and `retention_bytes` are None if they are unlimited or not reported. `bytes` has the log size of
    each partition for which it is reported.
    """

    topic: str
    topic_id: str
    beginning: Mapping[int, int]
    stable: Mapping[int, int]
    retention_ms: int | None
    retention_bytes: int | None
    bytes: Mapping[int, int]


class Topics(Client):
    """A client that batches the requests for many topics by broker. Use it as a context manager.

    Every method raises SettingsError, NotGranted and BrokerUnreachable as `Kafka` does.
    """

    def names(self) -> list[str]:
        """List the topics that the user may describe."""
        return self._with_retries(lambda: self._open().list_topics(), "DESCRIBE on the topics of the pipelines")

    def ends(self, topics: Collection[str]) -> dict[str, Ends]:
        """Describe each topic, omitting those that are missing or have a partition without a leader."""

        def fetch() -> dict[str, Ends]:
            metadata = self._open().describe_topics(list(topics))
            available = [
                t for t in metadata if not t["error_code"] and all(p["leader_id"] >= 0 for p in t["partitions"])
            ]
            names = {t["name"]: str(t.get("topic_id")) for t in available}
            partitions = [TopicPartition(t["name"], p["partition_index"]) for t in available for p in t["partitions"]]
            if not partitions:
                return {}
            first, last = (
                self._list_offsets(partitions, OffsetSpec.EARLIEST),
                self._list_offsets(partitions, OffsetSpec.LATEST),
            )
            retention, sizes = self._retention(names), self._sizes(names)
            return {
                name: Ends(
                    name, topic_id, first[name], last[name], *retention.get(name, (None, None)), sizes.get(name, {})
                )
                for name, topic_id in names.items()
            }

        return self._with_retries(fetch, "DESCRIBE on the topics of the pipelines") if topics else {}

    def times(self, offsets: Mapping[Place, int]) -> dict[Place, datetime]:
        """Return the timestamp of the first committed record at or after each offset, omitting those that time out."""

        def fetch() -> dict[Place, datetime]:
            consumer = KafkaConsumer(
                **self._settings,
                isolation_level="read_committed",
                enable_auto_commit=False,
                # If retention has deleted the offset, use the earliest remaining record.
                auto_offset_reset="earliest",
                allow_auto_create_topics=False,
                # Only the first record counts.
                max_partition_fetch_bytes=1,
                max_poll_records=500,
                request_timeout_ms=TIMEOUT_MS,
                bootstrap_timeout_ms=TIMEOUT_MS,  # pyright: ignore[reportCallIssue]: outdated stubs
            )
            result: dict[Place, datetime] = {}
            try:
                positions = {TopicPartition(*partition): offset for partition, offset in offsets.items()}
                consumer.assign(list(positions))
                for partition, offset in positions.items():
                    consumer.seek(partition, offset)
                deadline = monotonic() + TIMESTAMP_TIMEOUT_MS / 1000
                while len(result) < len(offsets) and monotonic() < deadline:
                    for partition, records in consumer.poll(timeout_ms=100).items():
                        timestamp = datetime.fromtimestamp(records[0].timestamp / 1000, UTC)
                        result.setdefault((partition.topic, partition.partition), timestamp)
                        consumer.pause(partition)
            finally:
                consumer.close()
            return result

        return self._with_retries(fetch, "READ on the topics of the pipelines") if offsets else {}

    def _list_offsets(self, partitions: list[TopicPartition], which: OffsetSpec) -> dict[str, dict[int, int]]:
        ends = self._open().list_partition_offsets(  # pyright: ignore[reportAttributeAccessIssue]: outdated stubs
            dict.fromkeys(partitions, which), isolation_level=IsolationLevel.READ_COMMITTED, timeout_ms=TIMEOUT_MS
        )
        result: dict[str, dict[int, int]] = {}
        for partition, end in ends.items():
            result.setdefault(partition.topic, {})[partition.partition] = end.offset
        return result

    def _retention(self, topics: Collection[str]) -> dict[str, tuple[int | None, int | None]]:
        """Return retention.ms and retention.bytes for each topic whose configuration is readable."""
        admin, names = self._open(), ("retention.ms", "retention.bytes")
        resources = [ConfigResource(ConfigResourceType.TOPIC, topic, dict.fromkeys(names)) for topic in topics]  # pyright: ignore[reportArgumentType]: outdated stubs
        # The client's public method hides authorization errors by returning an empty configuration.
        responses = admin._manager.run(admin._manager.send, admin._describe_configs_request(resources)).results  # pyright: ignore[reportAttributeAccessIssue]: outdated stubs
        result: dict[str, tuple[int | None, int | None]] = {}
        for response in responses:
            if not response.error_code:
                values = {config.name: int(config.value) for config in response.configs if config.value is not None}
                ms, size = (values.get(name, -1) for name in names)
                result[response.resource_name] = (ms if ms >= 0 else None, size if size >= 0 else None)
        return result

    def _sizes(self, topics: Collection[str]) -> dict[str, dict[int, int]]:
        """Return log sizes in bytes by topic and partition, or nothing if the brokers do not report them."""
        try:
            responses = self._open().describe_log_dirs(list(topics))  # pyright: ignore[reportCallIssue]: outdated stubs
        except client_errors.KafkaError:
            return {}
        result: dict[str, dict[int, int]] = {}
        for directory in (directory for broker in responses for directory in broker["log_dirs"]):
            for topic in directory["topics"]:
                sizes = result.setdefault(topic["name"], {})
                for part in topic["partitions"]:
                    index = part["partition_index"]
                    # Take the largest replica, because followers may lag.
                    sizes[index] = max(sizes.get(index, 0), part["partition_size"])
        return result
