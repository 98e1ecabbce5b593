"""Decides in a commit whether mirrored tables can follow their sources: truncations, unchanged values and snapshots."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from sqlalchemy import Connection, Table, select

from ratchet.errors import NotRevisable, UnappliedChange
from ratchet.ledger.records import record_erasures
from ratchet.ledger.rows import Line, Transaction
from ratchet.ledger.topics import number_of
from ratchet.ledger.transactions import lock_pipeline
from ratchet.protocol import mirrors, rejected_changes, sink_gaps
from ratchet.protocol.fold import Failed
from ratchet.protocol.mirror_state import TRAILING_OFFSETS, MirrorState, by_topic
from ratchet.protocol.offsets import generations, partition_counts, route_rules
from ratchet.sinks.change_table import ChangeTable, Unresolved
from ratchet.sinks.port import Delta, Sink, Taken, Touched
from ratchet.sinks.revisions.impact import saved
from ratchet.sinks.upsert import Upsert
from ratchet.spec.pipeline import Pipeline
from ratchet.values.sightings import Kind, Point, Sign, add
from ratchet.values.txids import Txids

_TRUNCATION, _COMPARED = Sign(Kind.TRUNCATION), Sign(Kind.COMPARED_SNAPSHOT)
_TRUNCATES = "is a truncation of the source table"
_LACKS_VALUE = "lacks the unchanged large value"
_SNAPSHOT = "the snapshot that begins with"
_REPLAY_REFUSAL = (
    "after this replay, {}. Load a snapshot of the source table first, or pass --accept-loss to leave out such rows "
    "until a replay or a snapshot restores them"
)


class SourceChanges:
    """The sightings of one transaction or revision. The methods raise Failed if a table would differ from its source.

    A revision is not refused for the old rows that an operator has accepted when it was loaded.
    """

    def __init__(self, conn: Connection, spec: Pipeline, line: Line, row: Transaction):
        self._conn, self._spec, self._line, self._row = conn, spec, line, row
        self._new = mirrors.take_voted(conn, spec, line, row)
        self._histories = mirrors.extended(conn, spec, row, self._new)
        self._revised: dict[str, Table] = {}

    def prepare(self, sink: Sink, delta: Delta) -> Delta:
        """Return the delta with the truncation that it applies. Call this before the sink's `fold` or `replace`."""
        spans = self._new.get(sink.name, {}).get(_TRUNCATION)
        if not spans:
            return delta
        partition, (_, last) = min(spans.items())
        obstacle = self._obstacle(sink, partition)
        if obstacle is None and isinstance(sink, ChangeTable):
            if (delta.txid, last.offset) <= sink.truncation(self._conn):
                return delta
            # A revision does not have this lock yet.
            lock_pipeline(self._conn, self._spec.name)
            return replace(delta, truncation=last.offset)
        problem = (
            f"{self._record(partition, last.offset)} {_TRUNCATES}, which sink {sink.name!r} cannot apply, because "
            f"{obstacle}"
        )
        if not self._row.revision:
            self._refuse(_TRUNCATES, problem, "to continue with the old rows, and then reload the table")
        elif isinstance(sink, ChangeTable) and Sign(Kind.CLEARING, sink.name) not in self._new[sink.name]:
            if sink.truncation(self._conn) >= (delta.txid, last.offset) and not self._row.may_lose_values:
                raise Failed from NotRevisable(
                    f"{self._spec.name}: {problem}. The sink has already lost the earlier rows, so load a sink with a "
                    "new name, or pass --accept-loss to do without them"
                )
        return delta

    def before_refold(self, sink: Sink, delta: Delta, replaced: Touched | Taken | None) -> None:
        """Keep a revision's keys, because a later transaction's row may have taken a value from a replaced one."""
        if isinstance(sink, ChangeTable) and isinstance(replaced, Touched):
            if sink.needs_rules(self._conn) or sink.marked_columns(self._conn, delta.rows):
                self._revised[sink.name] = saved(self._conn, sink, "revised", select(replaced.keys))

    def check(self, sink: Sink, head: int) -> None:
        """Call this after the sink's `fold` or `refold`."""
        if isinstance(sink, ChangeTable) and (sink.name in self._revised or not self._row.revision):
            self._check_values(sink, head)
        if isinstance(sink, Upsert) and sink.name in self._histories and not self._row.revision:
            self._check_snapshots(sink)

    def record(self) -> None:
        """Store the sightings. The caller holds the pipeline's lock."""
        if self._row.revision:
            # Loads may have committed since they were read.
            self._histories = mirrors.extended(self._conn, self._spec, self._row, self._new)
        mirrors.store(self._conn, self._spec.name, self._histories)

    def _obstacle(self, sink: Sink, partition: int) -> str | None:
        if not isinstance(sink, ChangeTable):
            return "it is ordered by a column"
        state, *others = self._states(sink)
        conn, name = self._conn, self._spec.name
        counts = partition_counts.recorded(conn, name, generations.source_of(conn, name, self._row.txid))
        if others or len(state.events) > 1 or counts.get(number_of(partition)) != 1:
            return "it reads several partitions, and the order of their records is unknown"
        if state.is_shared or not state.is_complete:
            return "other source tables may share the topic"
        if Sign(Kind.CLEARING, sink.name) not in self._new[sink.name]:
            return "the transform does not pass deletions on"
        return None

    def _check_values(self, sink: ChangeTable, head: int) -> None:
        conn, row = self._conn, self._row
        if not row.revision and not (sink.name in self._new and sink.needs_rules(conn)):
            return
        records = sink.unresolved(conn, self._revised[sink.name] if row.revision else sink.marked_keys([head]), head)
        if not records:
            return
        history = self._histories.get(sink.name)
        if not row.may_lose_values and (problem := _lacks_value(conn, self._spec, self._line, sink, records, history)):
            if row.revision:
                raise Failed from NotRevisable(f"{self._spec.name}: {_REPLAY_REFUSAL.format(problem)}")
            self._refuse(
                _LACKS_VALUE,
                f"{problem}. Set the source table's REPLICA IDENTITY to FULL, so that later updates have all values",
                "to continue without such rows, and then snapshot the source table",
            )
        sink.accept_unresolved(conn, [each.txid for each in records])

    def _check_snapshots(self, sink: Upsert) -> None:
        """Search once for the rows that a snapshot has omitted. They may have been deleted, or only filtered."""

        def is_read(partition: int, last: Point) -> bool:
            end = (self._line.due or {}).get(str(partition))
            return last.txid < self._row.txid or (end is not None and end <= last.offset + 1 + TRAILING_OFFSETS)

        for state in self._states(sink):
            snapshot, compared = state.complete_snapshot(is_read) or {}, state.signs.get(_COMPARED, {})
            if all(number in compared and span.last <= compared[number].last for number, span in snapshot.items()):
                continue
            add(self._histories[sink.name].signs, {_COMPARED: snapshot})
            if rows := state.omitted_rows(snapshot):
                partition, (first, _) = min(snapshot.items())
                self._refuse(
                    _SNAPSHOT,
                    f"{_SNAPSHOT} {self._record(partition, first.offset)} omits {rows} of sink "
                    f"{sink.name!r}, so either it had a filter or the connector has missed deletions",
                    "to keep them. Unless it had a filter or the sink is an archive, then reload the table",
                )

    def _states(self, sink: Upsert) -> list[MirrorState]:
        signs, is_complete = self._histories[sink.name]
        return [MirrorState(self._conn, sink, number, each, is_complete) for number, each in by_topic(signs).items()]

    def _record(self, partition: int, offset: int) -> str:
        return f"record {self._line.topics.said(partition)} offset {offset}"

    def _refuse(self, kind: str, problem: str, purpose: str) -> None:
        """Refuse a load, unless an operator has accepted an earlier refusal whose message had the words of `kind`."""
        name = self._spec.name
        if rejected_changes.is_accepted(self._conn, self._spec, self._row.txid, kind):
            return
        raise Failed from UnappliedChange(
            f"{problem}. Run `ratchet accept-loss {name} --reason …` {purpose} as `ratchet status {name}` describes"
        )


def replay_refusal(
    conn: Connection, spec: Pipeline, line: Line, sink: ChangeTable, records: Sequence[Unresolved]
) -> str | None:
    """Return the reason for which a commit would refuse a replay that leaves these records without a value."""
    problem = _lacks_value(conn, spec, line, sink, records, mirrors.read(conn, spec.name, [sink.name]).get(sink.name))
    return problem and _REPLAY_REFUSAL.format(problem)


def _lacks_value(
    conn: Connection,
    spec: Pipeline,
    line: Line,
    sink: ChangeTable,
    records: Sequence[Unresolved],
    history: mirrors.History | None,
) -> str | None:
    """Describe the first of these records that nothing excuses."""
    # An erasure's other replays will remove their records too.
    excused = Txids.of(sink.accepted_txids(conn)) | record_erasures.unreplayed(conn, spec.name)
    record = next((each for each in records if each.txid not in excused), None)
    # The sink is known to be incomplete until replays fill it, or a reload's snapshot arrives.
    if record is None or sink.name in sink_gaps.missing_txids(conn, spec, line):
        return None
    ends = Kind.SNAPSHOT_END, Kind.UNBOUNDED_SNAPSHOT
    has_snapshot = history is not None and any(sign.kind in ends for sign in history.signs)
    if not has_snapshot and sink.name in route_rules.own_starts(conn, spec):
        return None
    return (
        f"record {line.topics.said(record.partition)} offset {record.offset} {_LACKS_VALUE} of column {record.column}, "
        f"and sink {sink.name!r} has no previous row to take it from"
    )
