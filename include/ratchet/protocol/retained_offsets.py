"""Kafka's offsets for the start of a replay, which is decided under the pipeline's lock and rarely needs them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from ratchet.errors import CompactedTopic, NotGranted, NotRevisable, RatchetError, UnknownTopic
from ratchet.ledger.rows import Line
from ratchet.ledger.topics import Topics
from ratchet.ledger.work import clause
from ratchet.protocol.due import KafkaOffsets
from ratchet.source.offsets import TopicOffsets
from ratchet.source.visibility import VisibleLogs

_Answer = TopicOffsets | RatchetError


class OffsetsNeeded(Exception):
    """Rolls a decision back, so that Kafka can be asked without a lock before it is repeated."""

    def __init__(self, topics: Topics):
        super().__init__(topics)
        self.topics = topics


@dataclass(frozen=True)
class RetainedOffsets:
    """Kafka's answers for each set of topics that was needed so far. One decision can add a topic."""

    answers: Mapping[Topics, _Answer] = field(default_factory=dict[Topics, _Answer])

    def fetch(self, kafka_offsets: KafkaOffsets, topics: Topics) -> RetainedOffsets:
        """Return a copy that also has the answer for `topics`."""
        try:
            answer = kafka_offsets(None, VisibleLogs(topics, may_lack=True))
        except UnknownTopic:
            answer = TopicOffsets(Topics(), {}, {})
        except (NotGranted, CompactedTopic) as error:
            # These can concern a topic that the pipeline has left, so they must not stop its loads.
            answer = error
        return RetainedOffsets({**self.answers, topics: answer})

    def __call__(self, line: Line) -> TopicOffsets:
        """Return the offsets of the pipeline's topics.

        Raises:
            OffsetsNeeded: They are not fetched yet.
            NotRevisable: A topic cannot be read.
        """
        if (answer := self.answers.get(line.topics)) is None:
            raise OffsetsNeeded(line.topics)
        if isinstance(answer, RatchetError):
            raise NotRevisable(
                f"{line.pipeline}: the replay would partly fill a keyed sink, and the rest of its gap cannot be "
                f"checked: {clause(answer)}. Then repeat the replay"
            )
        return answer
