"""A snapshot of the offsets of a pipeline's topics, and the recorded state that it is compared with."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from typing import TypeVar

from ratchet.ledger.topics import Topics, number_of
from ratchet.ledger.work import OffsetRange, counted, utc
from ratchet.source.interval import FutureRecords
from ratchet.source.lineage import Lineage
from ratchet.spec.consumer_group import ConsumerGroup

T = TypeVar("T")
HANGS_AFTER = timedelta(minutes=15)
"""The idle time after which an open transaction counts as hanging: Kafka's default `transaction.max.timeout.ms`."""


@dataclass(frozen=True)
class OpenTransaction:
    """An open Kafka transaction in one partition, with its first offset and its producer."""

    offset: int
    producer_id: int
    epoch: int
    wrote_at: datetime
    """The time of the producer's last write to the partition."""

    @property
    def hangs(self) -> bool:
        """Whether the producer has been idle for so long that it is unlikely to commit or abort."""
        return datetime.now(UTC) - self.wrote_at > HANGS_AFTER


@dataclass(frozen=True)
class GroupOffsets:
    """A consumer group's committed offsets by (topic, partition), and whether it has members.

    The partitions in `pending` have an offset in an open Kafka transaction, and none in `committed`.
    """

    name: str
    is_active: bool
    committed: Mapping[tuple[str, int], int]
    pending: frozenset[tuple[str, int]] = frozenset()


@dataclass(frozen=True)
class GroupMetadata:
    """Requests the metadata of a group's offsets, if Kafka has a topic that the pipeline has not started."""

    group: str


StartLookups = tuple[tuple[str | None, datetime | ConsumerGroup | GroupMetadata], ...]
"""Starting positions to look up, each with the topic that needs it if it exists, or None for any topic."""


@dataclass(frozen=True)
class KnownLogs:
    """The pipeline's numbered topics and, if they are to be compared, their recorded leader epochs.

    With `may_lack`, the known topics except the `skipped` are requested in addition to the spec's, and may be missing.
    """

    topics: Topics = field(default_factory=Topics)
    lineages: Mapping[int, Lineage] | None = None
    may_lack: bool = False
    lookups: StartLookups = ()
    skipped: frozenset[str] = frozenset()

    @property
    def extra_names(self) -> tuple[str, ...]:
        """The topics to request in addition to the spec's."""
        return tuple(name for name in self.topics.names if name not in self.skipped) if self.may_lack else ()


@dataclass(frozen=True)
class TopicOffsets:
    """The current offsets of a pipeline's topics, by pipeline-wide partition number.

    `beginning` is the log start offset, `stable` the last stable offset, and `end` the high watermark. `undecided` has
    the open transactions that keep `stable` below `end`.

    The ids in `topics` distinguish a topic from a recreated one. A topic that is missing or was not requested has no
    id.

    If a data interval was given, `wanted` is its end offset and `ahead` has the future-dated records before that. If a
    timestamp was given, `since` is the first offset at or after it, or the end of the log if there is none.
    `times`, `groups` and `group_metadata` have the results of `KnownLogs.lookups`. `group_error` says why the metadata
    is unavailable, if retrying cannot help.

    `kept_tombstones` is the tombstone retention, or None if the topics are not compacted.

    If leader epochs were requested, they are in `lineages`. For a log that differs from the known one, `kept` is the
    offset up to which they match.
    """

    topics: Topics
    beginning: dict[int, int]
    stable: dict[int, int]
    wanted: dict[int, int] | None = None
    end: Mapping[int, int] = field(default_factory=dict[int, int])
    lineages: Mapping[int, Lineage] = field(default_factory=dict[int, Lineage])
    kept: Mapping[int, int] = field(default_factory=dict[int, int])
    undecided: Mapping[int, OpenTransaction] = field(default_factory=dict[int, OpenTransaction])
    ahead: Mapping[int, FutureRecords] = field(default_factory=dict[int, FutureRecords])
    since: Mapping[int, int] | None = None
    kept_tombstones: timedelta | None = None
    times: Mapping[datetime, Mapping[int, int]] = field(default_factory=dict[datetime, Mapping[int, int]])
    groups: Mapping[str, GroupOffsets] = field(default_factory=dict[str, GroupOffsets])
    group_metadata: Mapping[int, str] = field(default_factory=dict[int, str])
    group_error: str = ""

    @property
    def title(self) -> str:
        """The topic names, for messages."""
        return self.topics.title

    def range(self, partition: int, from_offset: int, until_offset: int) -> OffsetRange:
        """Return an offset range of a pipeline-wide partition."""
        return OffsetRange(self.topics.name(partition), partition, from_offset, until_offset)

    def of(self, numbers: Collection[int]) -> TopicOffsets:
        """Keep only the topics with these numbers, as if the others had not been requested."""

        def only(values: Mapping[int, T]) -> dict[int, T]:
            return {p: value for p, value in values.items() if number_of(p) in numbers}

        topics = tuple(
            each if number in numbers else replace(each, topic_id="") for number, each in enumerate(self.topics)
        )
        return TopicOffsets(
            Topics(topics),
            only(self.beginning),
            only(self.stable),
            None if self.wanted is None else only(self.wanted),
            only(self.end),
            only(self.lineages),
            only(self.kept),
            only(self.undecided),
            only(self.ahead),
            None if self.since is None else only(self.since),
            self.kept_tombstones,
            {time: only(offsets) for time, offsets in self.times.items()},
            self.groups,
            only(self.group_metadata),
            self.group_error,
        )

    def same(self, partition: int, until: int) -> int:
        """Return the offset, at most `until`, up to which a partition's log exists and matches the known one."""
        end = self.end.get(partition, self.stable.get(partition, 0))
        return min(until, end, self.kept.get(partition, until))

    def describe_future_records(self) -> str | None:
        """Describe the future-dated records and how they are handled, or return None."""
        messages = [
            f"{ahead.records:,} records of {self.topics.said(partition)} starting at offset {ahead.offset} are {ahead}"
            if ahead.records > 1
            else f"the record at offset {ahead.offset} of {self.topics.said(partition)} is {ahead}"
            for partition, ahead in sorted(self.ahead.items())
        ]
        if not messages:
            return None
        handling = "more than max_future ahead of now, so each is assigned to the same interval as its neighbours"
        return f"{'; '.join(messages)}: {handling}"

    def held_back(self, *, only_hanging: bool = False) -> str | None:
        """Describe the offsets that open Kafka transactions block, or return None."""
        messages: list[str] = []
        for partition, blocker in sorted(self.undecided.items()):
            if only_hanging and not blocker.hangs:
                continue
            where = self.topics.said(partition)
            blocked = self.end[partition] - blocker.offset
            are = "is" if blocked == 1 else "are"
            messages.append(
                f"{counted(blocked, 'offset')} of {where} starting at {blocker.offset} {are} blocked "
                f"by an open Kafka transaction of producer {blocker.producer_id} (epoch {blocker.epoch}), which last "
                f"wrote at {utc(blocker.wrote_at)}"
            )
            if blocker.hangs:
                topic, number = self.topics.place(partition)
                arguments = f"abort --topic {topic} --partition {number} --start-offset {blocker.offset}"
                messages[-1] += (
                    " and may be hanging. If the producer is gone, run `kafka-transactions.sh --bootstrap-server … "
                    f"{arguments}`, which discards the transaction's records"
                )
        return "; ".join(messages) or None
