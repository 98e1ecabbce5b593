"""Starting offsets from the committed offsets of a consumer group."""

from __future__ import annotations

from collections.abc import Sequence

from ratchet.errors import SpecError
from ratchet.source.offsets import GroupOffsets, TopicOffsets
from ratchet.spec.source import Topic

_LISTED = 5


def group_starts(pipeline: str, topic: Topic, group: GroupOffsets, offsets: TopicOffsets) -> dict[int, int]:
    """Return the group's offset for every partition in `offsets`.

    Raises:
        SpecError: Starting there could skip records, or repeat some that the group has processed.
    """

    def refusal(problem: str, remedy: str) -> SpecError:
        subject = f"{pipeline}: Topic.begin: consumer group {group.name!r}"
        return SpecError(f"{subject} {problem}; no transaction was started. {remedy}.")

    if group.is_active:
        raise refusal(
            "has live members, so its offsets can still change",
            "Stop its consumers, and run the pipeline again once they have left the group. A paused Kafka Connect "
            "connector remains a member, so stop or delete it",
        )
    ends, place = {**offsets.stable, **offsets.end}, offsets.topics.place
    if pending := [offsets.topics.said(p) for p in ends if place(p) in group.pending]:
        raise refusal(
            f"has offsets in an open Kafka transaction ({listed(pending)}), so they can still change",
            "Stop the job that commits them, and run the pipeline again once its transaction has ended",
        )
    if not group.committed:
        raise refusal(
            "does not exist or has no committed offsets",
            "Check its name with `kafka-consumer-groups.sh --list`. If its offsets have expired "
            "(offsets.retention.minutes, 7 days by default), set begin to offsets or a time",
        )
    # Consumers may commit nothing for a partition that has never had a record.
    starts = {p: group.committed.get(place(p), 0) for p, end in ends.items() if place(p) in group.committed or not end}
    if beyond := [f"{offsets.topics.said(p)} at {at}" for p, at in starts.items() if at > ends[p]]:
        raise refusal(
            f"is beyond the end of the log ({listed(beyond)})",
            "The topic may have been truncated or recreated, so set begin to offsets or a time",
        )
    problems: list[str] = []
    if missing := [offsets.topics.said(p) for p in ends if p not in starts]:
        problems.append(f"has no committed offset for {listed(missing)}, which it never read or whose offset expired")
    if lost := [
        str(offsets.range(p, at, offsets.beginning[p])) for p, at in starts.items() if at < offsets.beginning[p]
    ]:
        problems.append(
            f"had not read {listed(lost)} when retention deleted them (with a transactional producer, they may have "
            "held only transaction markers and aborted records)"
        )
    if problems:
        nearest = offsets.topics.by_topic({p: max(starts.get(p, 0), offsets.beginning[p]) for p in ends})
        raise refusal(
            ", and ".join(problems),
            "To read those partitions from their earliest records, and the others from the group's offsets, set "
            f"begin={nearest if topic.is_several else nearest[topic.title]}",
        )
    return starts


def listed(items: Sequence[str]) -> str:
    return ", ".join(items[:_LISTED]) + (f" and {len(items) - _LISTED} more" if len(items) > _LISTED else "")
