"""Variants of the backlog: random keys, and records spread over many topics."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property

import numpy as np

from benchmarks.backlog import Backlog, create_topic
from benchmarks.harness.batch_producer import send_batches
from ratchet.errors import StackError
from ratchet.source.kafka import Kafka


@dataclass(frozen=True)
class RandomKeys(Backlog):
    """One record for each of a fixed set of random ids. Each version has another order and higher scores."""

    version: int = 1

    @property
    def topic(self) -> str:
        return f"{super().topic}_random_{self.version}"

    @cached_property
    def _keys(self) -> np.ndarray:
        keys = np.random.default_rng(0).choice(10**15, self.records, replace=False)
        return np.random.default_rng(self.version).permutation(keys)

    def ids_at(self, numbers: np.ndarray) -> np.ndarray:
        return self._keys[numbers]

    def scores_of(self, ids: np.ndarray) -> np.ndarray:
        return 100 * self.version + ids % 100


@dataclass(frozen=True)
class ManyTopics(Backlog):
    """A backlog with a topic in place of each partition. `topic` is the prefix of their names."""

    @property
    def topic(self) -> str:
        return f"{super().topic}_topic_"

    def fill(self) -> None:
        topics = [f"{self.topic}{number}" for number in range(self.partitions)]
        with Kafka(self.kafka) as client:
            for topic in set(topics) - set(client.admin.list_topics()):
                numbers = np.arange(topics.index(topic), self.records, len(topics))
                create_topic(self.kafka, topic, 1)
                send_batches(self.kafka, topic, [(np.zeros_like(numbers), self._values(numbers))])
            count = sum(client.offsets(topic).stable[0] for topic in topics)
        if count != self.records:
            raise StackError(f"The topics {self.topic}* hold {count:,} records, not {self.records:,}. Delete them.")
