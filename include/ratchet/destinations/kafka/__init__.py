"""The Kafka destination, which delivers each commit in one Kafka transaction."""

from __future__ import annotations

import json
from collections.abc import Generator, Sequence
from contextlib import contextmanager

from ratchet.checks.rule import Rule
from ratchet.destinations.dataset import Dataset
from ratchet.destinations.kafka.config import COMPACTION_ADVICE, TRUNCATE_ADVICE, KafkaTopicConfig
from ratchet.destinations.port import NONE, Outside, Owner, Registries


class KafkaTopic(KafkaTopicConfig, frozen=True):
    """A Kafka topic that receives every row of its sink as a JSON object or an Avro record.

    The topic must exist, and other pipelines and producers may also write to it. Records of one key are in commit order
    within a pipeline, and unordered across pipelines.

    A keyed sink sends the current row of each changed key, or a tombstone, so the compacted topic equals the sink's
    table. The sink's key is then the record key.
    """

    def dataset(self, by: str) -> Dataset:
        return Dataset.of_topic(json.loads(by)["bootstrap.servers"], self.name)

    def limits(self, owner: Owner) -> Sequence[Rule]:
        from ratchet.destinations.kafka.limits import topic_rules

        return topic_rules(self, owner)

    def read_limits(self, owner: Owner, by: str) -> Sequence[Rule]:
        from ratchet.destinations.kafka.limits import topic_rules
        from ratchet.destinations.kafka.marks import Marks

        with Marks(json.loads(by), f"{owner}: {self.address}") as brokers:
            # This reports a missing topic at once, whereas a request for its settings would be retried.
            brokers.topic_id(self.name)
            return topic_rules(
                self, owner, brokers.longest_record(self.name), compacted=brokers.is_compacted(self.name)
            )

    @contextmanager
    def open(self, owner: Owner, by: str, registries: Registries = NONE) -> Generator[Outside]:
        # Loading a spec must not import the Kafka clients.
        from ratchet.destinations.kafka.client import KafkaTopicClient
        from ratchet.destinations.kafka.marks import Marks
        from ratchet.formats.registry.client import Registry

        properties = json.loads(by)
        registry = None if self.registry is None else Registry(self.registry, registries[self.registry])
        with Marks(properties, f"{owner}: {self.address}") as marks:
            yield KafkaTopicClient(self, owner, properties, marks, registry)

    def erasure_advice(self, *, keyed: bool) -> str:
        return f"{COMPACTION_ADVICE} If the topic is not compacted: {TRUNCATE_ADVICE}" if keyed else TRUNCATE_ADVICE
