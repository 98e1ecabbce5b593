"""Decides in a commit whether mirrored tables can follow their sources: truncations, unchanged values and snapshots."""

from __future__ import annotations

from dataclasses import replace
from functools import cached_property
from typing import NoReturn

from sqlalchemy import Connection

from ratchet.errors import NotRevisable, UnappliedChange
from ratchet.ledger.rows import Line, Transaction
from ratchet.ledger.topics import number_of
from ratchet.ledger.transactions import lock_pipeline
from ratchet.protocol import mirrors, rejected_changes
from ratchet.protocol.fold import Failed
from ratchet.protocol.mirror_state import TRAILING_OFFSETS, MirrorState, by_topic
from ratchet.protocol.offsets import generations, partition_counts
from ratchet.sinks.change_table import ChangeTable
from ratchet.sinks.port import Delta, Sink
from ratchet.sinks.upsert import Upsert
from ratchet.spec.pipeline import Pipeline
from ratchet.values.sightings import Kind, Point, Sign, add

_TRUNCATION, _COMPARED = Sign(Kind.TRUNCATION), Sign(Kind.COMPARED_SNAPSHOT)


class SourceChanges:
    """The sightings of one transaction or revision. The methods raise Failed if a table would differ from its source.

    A revision is not refused for a truncation or a snapshot, because its load has passed the same checks.
    """

    def __init__(self, conn: Connection, spec: Pipeline, line: Line, row: Transaction):
        self._conn, self._spec, self._line, self._row = conn, spec, line, row
        self._new = mirrors.take_voted(conn, spec, line, row)
        self._histories = mirrors.extended(conn, spec, row, self._new)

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
        if not (self._row.revision or self._is_accepted):
            self._refuse(
                f"{self._record(partition, last.offset)} is a truncation of the source table, which sink {sink.name!r} "
                f"cannot apply, because {obstacle}",
                "to continue with the old rows, and then reload the table",
            )
        return delta

    def check(self, sink: Sink, head: int) -> None:
        """Call this after the sink's `fold` or `refold`."""
        if isinstance(sink, ChangeTable) and sink.name in self._new:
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
        row = self._row
        if not (record := sink.unresolved(self._conn, [row.txid], head)):
            return
        if row.may_lose_values or row.txid in sink.accepted_txids(self._conn) or self._is_accepted:
            sink.accept_unresolved(self._conn, row.txid)
            return
        partition, offset, column = record
        problem = (
            f"{self._record(partition, offset)} lacks the unchanged large value of column {column}, and sink "
            f"{sink.name!r} has no previous row to take it from"
        )
        if row.revision:
            raise Failed from NotRevisable(
                f"{self._spec.name}: {problem}. Replay the earlier transactions first, or pass --accept-loss to leave "
                "out such rows until the source sends them again"
            )
        self._refuse(
            f"{problem}. Set the source table's REPLICA IDENTITY to FULL, so that later updates have all values",
            "to continue without such rows, and then snapshot the source table",
        )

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
            if (rows := state.omitted_rows(snapshot)) and not self._is_accepted:
                partition, (first, _) = min(snapshot.items())
                self._refuse(
                    f"the snapshot that begins with {self._record(partition, first.offset)} omits {rows} of sink "
                    f"{sink.name!r}, so either it had a filter or the connector has missed deletions",
                    "to keep them. Unless it had a filter, then reload the table",
                )

    def _states(self, sink: Upsert) -> list[MirrorState]:
        signs, is_complete = self._histories[sink.name]
        return [MirrorState(self._conn, sink, number, each, is_complete) for number, each in by_topic(signs).items()]

    @cached_property
    def _is_accepted(self) -> bool:
        return not self._row.revision and rejected_changes.is_accepted(self._conn, self._spec, self._row.txid)

    def _record(self, partition: int, offset: int) -> str:
        return f"record {self._line.topics.said(partition)} offset {offset}"

    def _refuse(self, problem: str, purpose: str) -> NoReturn:
        name = self._spec.name
        raise Failed from UnappliedChange(
            f"{problem}. Run `ratchet accept-loss {name} --reason …` {purpose} as `ratchet status {name}` describes"
        )
