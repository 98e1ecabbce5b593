"""Commit markers of Kafka destinations, stored in partition 0 of a compacted topic in the same cluster."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from time import monotonic, sleep

import kafka.errors as client_errors
from kafka import IsolationLevel, OffsetSpec  # pyright: ignore[reportAttributeAccessIssue]: outdated stubs
from kafka.admin import ConfigResource, ConfigResourceType

from ratchet.destinations.kafka.config import PRODUCER_MAX_BYTES
from ratchet.destinations.kafka.size_limit import COMPRESSION_TYPE, MAX_MESSAGE_BYTES, SEGMENT_BYTES, SizeLimit
from ratchet.destinations.port import Mark, Undecided
from ratchet.errors import DestinationRefused, UnknownTopic
from ratchet.ledger.topics import Topics
from ratchet.ledger.work import OffsetRange
from ratchet.source.kafka import Kafka
from ratchet.spec.subscription import MARKS

CONFIGS = {
    "cleanup.policy": "compact",
    # The active segment is never compacted, and every read scans all of it.
    "segment.ms": "3600000",
    "segment.bytes": str(16 << 20),
    "min.cleanable.dirty.ratio": "0.1",
}
"""The settings with which the marker topic is created."""
_ATTEMPTS = tuple(CONFIGS), ("cleanup.policy", "segment.ms"), ("cleanup.policy",)
"""Hosted services restrict topic settings. Only compaction is required; the others keep reads short."""
_SETTINGS_REFUSED = client_errors.PolicyViolationError, client_errors.InvalidConfigurationError
_MARKER_TOPIC = Topics.one(MARKS)
DECIDED_SECONDS = 5.0
"""How long a read waits for an open transaction to finish."""


@dataclass(frozen=True)
class StoredMark:
    """A stored marker, with its owner and the topic's properties when delivery started."""

    step: int
    token: int
    txid: int | None
    since: int
    """The step after which the topic began to get rows."""
    sink: str
    destination: str
    topic_id: str
    partitions: int
    format: str

    @property
    def mark(self) -> Mark:
        return Mark(self.step, self.token)

    def to_json(self) -> bytes:
        return json.dumps(asdict(self)).encode()


def key_of(pipeline: str, topic: str) -> bytes:
    """Return the record key of a marker."""
    return json.dumps({"pipeline": pipeline, "topic": topic}).encode()


class Marks(Kafka):
    """A context manager that reads markers from the brokers, and raises the same errors as `Kafka`.

    `where` is the prefix of errors that need an operator's attention.
    """

    def __init__(self, properties: dict[str, str], where: str):
        super().__init__(properties)
        self.where = where

    def read(self, key: bytes) -> StoredMark | None:
        """Return the current marker under the key, or None.

        Raises Undecided if a transaction stays open too long, since the latest marker may be in it or after it. Raises
        DestinationRefused if the record is not a marker.
        """
        try:
            self.topic_id(MARKS)
        except UnknownTopic:
            return None
        self._check_cleanup_policy()
        value = None
        for records in self._with_retries(
            lambda: list(self._committed(self._stable_range())), f"READ on topic {MARKS!r}"
        ):
            for record in records:
                if record.key == key:
                    value = record.value
        if value is None:
            return None
        try:
            return StoredMark(**json.loads(value))
        except (ValueError, TypeError):
            raise DestinationRefused(
                f"{self.where}: {MARKS}: the value of key {key.decode()} is not a valid commit marker; another "
                "application is writing to this topic"
            ) from None

    def make(self) -> None:
        """Create the marker topic if it is missing. Raises DestinationRefused if an ACL or a policy forbids that."""
        try:
            self.topic_id(MARKS)
            return
        except UnknownTopic:
            pass
        self._with_retries(self._create)

    def _create(self) -> None:
        admin, error, message = self._open(), client_errors.NoError, None
        for names in _ATTEMPTS:
            topic = {"num_partitions": 1, "replication_factor": -1, "configs": {name: CONFIGS[name] for name in names}}
            (result,) = admin.create_topics({MARKS: topic}, raise_errors=False)["topics"]  # pyright: ignore[reportCallIssue]: outdated stubs
            error, message = client_errors.for_code(result["error_code"]), result.get("error_message")
            if error not in _SETTINGS_REFUSED:
                break
        if error in (client_errors.NoError, client_errors.TopicAlreadyExistsError):
            admin.wait_for_topics([MARKS])  # pyright: ignore[reportAttributeAccessIssue]: outdated stubs
            return
        if error.retriable:
            raise error(message)
        reason = f"{error.__name__}: {message}" if message else error.__name__
        if issubclass(error, client_errors.AuthorizationError):
            problem = (
                f"this connection's user is not authorized to create it ({reason}). Grant CREATE on it, or create it "
                "yourself"
            )
        else:
            problem = f"the broker refuses to create it ({reason}). Create it with the settings the broker requires"
        raise DestinationRefused(
            f"{self.where}: the commit marker topic {MARKS} does not exist at {self.servers}, and {problem}: "
            f"kafka-topics.sh --create --topic {MARKS} --partitions 1 --config cleanup.policy=compact (add --config "
            f"segment.ms={CONFIGS['segment.ms']} if the broker allows it)"
        )

    def has_records(self, topic: str) -> bool:
        """Whether the topic contains a committed record."""
        partitions = self.topic_id(topic)[1]
        begins = self._list_offsets(Topics.one(topic), partitions, OffsetSpec.EARLIEST)
        ends = self._list_offsets(Topics.one(topic), partitions, OffsetSpec.LATEST)
        ranges = [OffsetRange(topic, p, begins[p], ends[p]) for p in partitions]
        return self._with_retries(lambda: any(map(any, map(self._committed, ranges))), f"READ on topic {topic!r}")

    def size_limit(self, topic: str) -> SizeLimit:
        """Return the topic's limit on the size of a batch."""
        settings = self._configs(topic, MAX_MESSAGE_BYTES, SEGMENT_BYTES, COMPRESSION_TYPE)
        # A Kafka-compatible service may have no segments or codec to report.
        segment_bytes = max(int(settings.get(SEGMENT_BYTES) or 0), 0) or PRODUCER_MAX_BYTES
        return SizeLimit(int(settings[MAX_MESSAGE_BYTES]), segment_bytes, settings.get(COMPRESSION_TYPE) or "producer")

    def is_compacted(self, topic: str) -> bool:
        """Whether the topic is compacted, and therefore rejects records without a key."""
        return "compact" in self._config(topic, "cleanup.policy")

    def _stable_range(self) -> OffsetRange:
        """Return the marker topic's current offset range, once all transactions in it have finished."""
        (begin,) = self._list_offsets(_MARKER_TOPIC, [0], OffsetSpec.EARLIEST).values()
        everything = self._listed(_MARKER_TOPIC, [0], OffsetSpec.LATEST, IsolationLevel.READ_UNCOMMITTED)
        end = everything[0].offset
        deadline = monotonic() + DECIDED_SECONDS
        while self._list_offsets(_MARKER_TOPIC, [0], OffsetSpec.LATEST)[0] < end:
            if monotonic() > deadline:
                raise Undecided
            sleep(0.02)
        return OffsetRange(MARKS, 0, begin, end)

    def _check_cleanup_policy(self) -> None:
        policy = self._config(MARKS, "cleanup.policy")
        if policy != "compact":
            raise DestinationRefused(
                f"{self.where}: topic {MARKS} at {self.servers} has cleanup.policy={policy}, which would delete commit "
                "markers. Set cleanup.policy=compact."
            )

    def _config(self, topic: str, name: str) -> str:
        return self._configs(topic, name)[name]

    def _configs(self, topic: str, *names: str) -> dict[str, str]:
        def ask() -> dict[str, str]:
            admin = self._open()
            # The client's public method reports denied access as an empty configuration.
            resource = ConfigResource(ConfigResourceType.TOPIC, topic, dict.fromkeys(names))  # pyright: ignore[reportArgumentType]: outdated stubs
            request = admin._describe_configs_request([resource])  # pyright: ignore[reportAttributeAccessIssue]: outdated stubs
            (result,) = admin._manager.run(admin._manager.send, request).results  # pyright: ignore[reportAttributeAccessIssue]: outdated stubs
            error = client_errors.for_code(result.error_code)
            if error is not client_errors.NoError:
                raise error(f"topic {topic!r}: {result.error_message}")
            return {config.name: config.value for config in result.configs}

        return self._with_retries(ask, f"DESCRIBE_CONFIGS on topic {topic!r}")
