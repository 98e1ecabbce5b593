"""The Kafka destination, which delivers each commit in one Kafka transaction."""

from __future__ import annotations

import json
from abc import ABC
from collections.abc import Generator, Sequence
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any, Literal, cast

from pydantic import Field, field_validator

from ratchet.checks.rule import Rule
from ratchet.destinations.dataset import Dataset
from ratchet.destinations.kafka.config import COMPACTION_ADVICE, TRUNCATE_ADVICE, KafkaTopicConfig, topic_name
from ratchet.destinations.port import NONE, Outside, Owner, Registries
from ratchet.spec.columns import Column
from ratchet.spec.types import String


class _KafkaDestination(KafkaTopicConfig, ABC, frozen=True):
    """The behaviour that one topic and several have in common."""

    def limits(self, owner: Owner) -> Sequence[Rule]:
        from ratchet.destinations.kafka.limits import rules_of

        return rules_of(self, owner, {topic: None for topic in self.topics})

    def read_limits(self, owner: Owner, by: str) -> Sequence[Rule]:
        from ratchet.destinations.kafka.limits import rules_of
        from ratchet.destinations.kafka.marks import Marks

        with Marks(json.loads(by), f"{owner}: {self.address}") as brokers:
            for topic in self.topics:
                # This reports a missing topic at once, whereas a request for its settings would be retried.
                brokers.topic_id(topic)
            settings = {topic: (brokers.size_limit(topic), brokers.is_compacted(topic)) for topic in self.topics}
            return rules_of(self, owner, settings)

    def read_quota(self, by: str) -> float | None:
        return self._lowest_quota(by, of_any_user=True)

    def read_own_quota(self, by: str) -> float | None:
        return self._lowest_quota(by, of_any_user=False)

    def _lowest_quota(self, by: str, *, of_any_user: bool) -> float | None:
        from kafka.errors import KafkaError

        from ratchet.destinations.kafka.brokers import Brokers
        from ratchet.source.properties import client_settings
        from ratchet.source.wire import ConnectionLost

        try:
            brokers = Brokers(client_settings(json.loads(by)), transactional_id="", topic=self.topics[0])
            with closing(brokers), closing(brokers.connect_any()) as connection:
                return connection.lowest_quota(of_any_user=of_any_user)
        except (ConnectionLost, KafkaError):
            return None

    @contextmanager
    def open(self, owner: Owner, by: str, registries: Registries = NONE) -> Generator[Outside]:
        # Loading a spec must not import the Kafka clients.
        from ratchet.destinations.kafka.client import KafkaTopicClient
        from ratchet.destinations.kafka.marks import Marks
        from ratchet.destinations.kafka.publisher import KafkaTopicPublisher
        from ratchet.formats.registry.client import Registry

        properties = json.loads(by)
        registry = None if self.registry is None else Registry(self.registry, registries[self.registry])
        with Marks(properties, f"{owner}: {self.address}") as marks:
            client = KafkaTopicPublisher if owner.direct else KafkaTopicClient
            yield client(self, owner, properties, marks, registry)

    def erasure_advice(self, *, keyed: bool) -> str:
        return f"{COMPACTION_ADVICE} If the topic is not compacted: {TRUNCATE_ADVICE}" if keyed else TRUNCATE_ADVICE


class KafkaTopic(_KafkaDestination, frozen=True):
    """A Kafka topic that receives every row of its sink as a JSON object or an Avro record.

    The topic must exist, and other pipelines and producers may also write to it. Records of one key are in commit order
    within a pipeline, and unordered across pipelines.

    A keyed sink sends the current row of each changed key, or a tombstone, so the compacted topic equals the sink's
    table. The sink's key is then the record key.
    """

    def dataset(self, by: str) -> Dataset:
        return Dataset.of_topic(json.loads(by)["bootstrap.servers"], self.name)


class KafkaTopics(_KafkaDestination, frozen=True):
    """Several topics of one cluster, which receive an Append's rows in one Kafka transaction per commit.

    Each row goes to the topic that its `by` column names, as the same record that `KafkaTopic` would send.
    """

    name: str = Field(kw_only=False)
    """A list of the topics, which must exist. Changing it makes a new destination."""
    kind: Literal["kafka_topics"] = "kafka_topics"  # pyright: ignore[reportIncompatibleVariableOverride]
    by: str
    """The string column with each row's topic. A row with another value is a [bad row](../guides/bad-records.md)."""

    if TYPE_CHECKING:

        def __init__(self, name: Sequence[str], *, by: str, **options: Any) -> None: ...

    @field_validator("name", mode="before")
    @classmethod
    def _is_legal(cls, name: object) -> str:  # pyright: ignore[reportIncompatibleMethodOverride]
        topics = cast("Sequence[Any]", name) if isinstance(name, list | tuple) else ()
        if not all(isinstance(topic, str) for topic in topics) or len(set(topics)) < max(2, len(topics)):
            raise ValueError(
                'expected a list of two or more different topics, such as ["a", "b"]. Use KafkaTopic for one'
            )
        return ",".join(sorted(map(topic_name, topics)))

    @property
    def topics(self) -> tuple[str, ...]:
        return tuple(self.name.split(","))

    @property
    def route_column(self) -> str:
        return self.by

    def misfit(self, fields: Sequence[Column], key: Sequence[Column]) -> str | None:
        if key:
            return f"{self.address}: a key could move between topics. Use an Append, or one KafkaTopic for a keyed sink"
        if not any(column.name == self.by and isinstance(column.type, String) for column in fields):
            return f"{self.address}: by {self.by!r} is not a string column of the sink"
        return super().misfit(fields, key)
