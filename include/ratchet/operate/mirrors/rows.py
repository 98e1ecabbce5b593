"""Differences in a mirror's rows: truncations, missed deletions, rejected updates and unfinished reloads."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from ratchet.ledger.topics import number_of
from ratchet.operate.mirrors.difference import DifferenceCause, SourceDifference
from ratchet.operate.mirrors.mirror import SNAPSHOT, Mirror
from ratchet.spec.types import Time, Timestamp
from ratchet.values.sightings import Kind, Point, Sightings, Sign, Spans, union

IsRead = Callable[[int, Point], bool]
"""Tells whether a partition, whose last committed event is given, has no backlog."""


def truncations(mirror: Mirror) -> Iterator[SourceDifference]:
    for spans in mirror.sightings(Kind.TRUNCATION).values():
        # The event is sent to one partition, so its order relative to the rows of the others is unknown.
        txid = _last_txid(spans)
        newest = {partition: span for partition, span in spans.items() if span.last.txid == txid}
        if rows := mirror.rows_until(newest, others=txid + 1):
            is_certain = len(mirror.events) == 1 and not _is_shared(mirror)
            verb = "still has" if is_certain else "may still have"
            problem = f"the source was truncated in transaction {txid}, and the table {verb} {rows} from before"
            yield mirror.difference(DifferenceCause.TRUNCATED, problem, *mirror.reload, is_certain=is_certain)


def missed_deletions(mirror: Mirror, is_read: IsRead) -> Iterator[SourceDifference]:
    """Find the rows that the newest complete snapshot has not written again."""
    snapshot = complete_snapshot(mirror, is_read)
    # If several source tables share the topic, the snapshot of one says nothing about the rows of the others.
    if not snapshot or _is_shared(mirror):
        return
    starts = {partition: span.first for partition, span in snapshot.items()}
    if rows := mirror.rows_before(starts, others=min(starts.values()).txid):
        yield mirror.difference(
            DifferenceCause.MISSED_DELETIONS,
            f"the table has {rows} that the snapshot in transaction {_last_txid(snapshot)} did not load again, so the "
            "connector has probably missed deletions",
            *mirror.reload,
            note="If that snapshot had a filter or dead letters, loading a whole one is enough",
        )


def unfinished_reload(mirror: Mirror, replaced: Sightings, is_read: IsRead) -> Iterator[SourceDifference]:
    """Report a reloaded sink until it has had a snapshot. `replaced` has the sightings of the removed sinks."""
    # Flattened events need not show that they belong to a snapshot.
    if (mirror.source.value.kind != "debezium" and mirror.events) or _ends_empty(replaced, mirror.topic_number):
        return
    if not (mirror.sightings(Kind.UNBOUNDED_SNAPSHOT) or complete_snapshot(mirror, is_read)):
        yield mirror.difference(
            DifferenceCause.AWAITING_SNAPSHOT,
            "it is being reloaded, and has not received a complete snapshot",
            f"unless one is running, {SNAPSHOT}",
            note="The snapshot of an empty table sends nothing, so repeat it when the source has a row",
        )


def unavailable_values(mirror: Mirror) -> Iterator[SourceDifference]:
    declared = {column.name for column in mirror.source.columns}
    for column, spans in mirror.sightings(Kind.UNAVAILABLE).items():
        is_last = any(span.last == mirror.events[partition].last for partition, span in spans.items())
        if column in declared and (is_last or mirror.rows_until(spans)):
            yield mirror.difference(
                DifferenceCause.UNAVAILABLE_VALUE,
                f"updates became dead letters, most recently in transaction {_last_txid(spans)}, because they lack the "
                f"unchanged large value of column {column}",
                "set `REPLICA IDENTITY FULL` on a PostgreSQL source table, or add Debezium's "
                "`ReselectColumnsPostProcessor` to the connector of another database",
                SNAPSHOT,
                is_certain=is_last,
            )


def shortened_keys(mirror: Mirror) -> Iterator[SourceDifference]:
    keys = (each for each in mirror.source.key_columns if each.name in mirror.sink.key_names)
    declarations = ", ".join(f"`{each.name} bigint`" for each in keys if isinstance(each.type, Time | Timestamp))
    if declarations and mirror.sightings(Kind.SHORTENED_KEY):
        yield mirror.difference(
            DifferenceCause.SHORTENED_KEY,
            "timestamps in the key were truncated to microseconds, so rows that differ only in nanoseconds stop the "
            "pipeline or may have been merged",
            f"change the type to {declarations} in the key's format and the sink",
            *mirror.reload,
            note="Use string if the connector sends timestamps as text",
        )


def _is_shared(mirror: Mirror) -> bool:
    return len(mirror.sightings(Kind.TABLE).keys() - {""}) > 1


def _ends_empty(signs: Sightings, topic: int) -> bool:
    """Return whether a topic's last event is a truncation."""
    ends = {partition: span.last for partition, span in union(signs.values()).items() if number_of(partition) == topic}
    return any(
        span.last == ends.get(partition) and sum(end.micros >= span.last.micros for end in ends.values()) == 1
        for partition, span in signs.get(Sign(Kind.TRUNCATION), {}).items()
    )


def complete_snapshot(mirror: Mirror, is_read: IsRead) -> Spans | None:
    """Return the newest snapshot that has been committed in all partitions. Only one of them has its last row."""
    ends, snapshots = mirror.sightings(Kind.SNAPSHOT_END), mirror.sightings(Kind.SNAPSHOT)
    # Debezium marks the only row of a snapshot's first table as the first, and not as the last.
    single = {name: row for name, row in mirror.sightings(Kind.SNAPSHOT_START).items() if row == snapshots.get(name)}
    ended_at = {name: max((last.micros, last) for _, last in spans.values()) for name, spans in (single | ends).items()}
    for name in sorted(ended_at.keys() & snapshots.keys(), key=ended_at.__getitem__, reverse=True):
        if all(
            partition in ends.get(name, ()) or span.last.micros > ended_at[name][0] or is_read(partition, span.last)
            for partition, span in mirror.events.items()
        ):
            return snapshots[name]
    return None


def _last_txid(spans: Spans) -> int:
    return max(span.last.txid for span in spans.values())
