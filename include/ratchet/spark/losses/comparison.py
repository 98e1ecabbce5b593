"""Compares each decoded batch of a replay with the result of the earlier declarations, on Spark's workers.

Records are decoded a second time only if a change of the declaration, a rejection or a missing field calls for it.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any

import numpy as np
import pyarrow as pa

from ratchet.formats.columnar.arrays import Rows
from ratchet.formats.envelope import NO_KEY, Envelope, Opened
from ratchet.ledger.work import SliceWork
from ratchet.sinks.port import Sink
from ratchet.spark.losses import declarations, report
from ratchet.spark.losses.fields import Changes, Field, Usage
from ratchet.spark.losses.positions import Position, positions_of, rows_at
from ratchet.spark.losses.report import Loss
from ratchet.spark.losses.stored import DeadLetters, StoredSink
from ratchet.spark.losses.unrecorded import StoredComparison
from ratchet.spec.source import Topic

_ROW_ID = ["_partition", "_offset", "_n"]
_NOT_NULL = re.compile(r"(?:row \d+, )?(?:key )?column (\w+).*, wanted .* not null", re.DOTALL)


@dataclass(frozen=True)
class _Earlier:
    topic: Topic
    changes: Changes
    is_recorded: bool


class Comparison:
    """Finds the losses in one topic's records.

    Args:
        envelope: Returns a decoder for a declaration. Its errors are only classified, so it need not be private.
        unused: The columns that do not matter in a deletion.
    """

    def __init__(
        self,
        work: SliceWork,
        topic: Topic,
        sinks: Sequence[Sink],
        connections: Collection[str],
        unused: Collection[str],
        envelope: Callable[[Topic], Envelope],
        dead_letters: DeadLetters,
        *,
        has_transform: bool,
    ):
        assert work.baseline is not None, "only a replay is compared"
        self._work, self._topic, self._unused, self._dead_letters = work, topic, unused, dead_letters
        self._is_corrected = any(commit.decoder_version < topic.corrected_in for commit in work.baseline.commits)
        self._earlier: list[_Earlier] = []
        names, stored = [sink.name for sink in sinks], [StoredSink(work, sink) for sink in sinks]
        refilled = {name for sink in stored for name in sink.inputs}
        added = {column.name for sink in sinks for column in sink.needed} - refilled
        usage = Usage(declarations.stored_names(work.baseline.commits, names), refilled, added, has_transform)
        for commit in work.baseline.commits:
            recorded = declarations.recorded(commit, topic, connections)
            earlier = recorded or declarations.inferred(commit, topic, names)
            renames = declarations.renames(commit, names) if recorded else {}
            changes = Changes(earlier, topic, renames, usage)
            self._earlier.append(_Earlier(earlier, changes, recorded is not None))
        self._earlier_envelope = cache(lambda index: envelope(self._earlier[index].topic))
        self._current_envelope = cache(lambda: envelope(topic))
        self._stored: StoredComparison | None = None
        if not all(earlier.is_recorded for earlier in self._earlier):
            self._stored = StoredComparison(
                work.baseline,
                topic,
                stored,
                usage,
                unused,
                envelope,
                dead_letters,
                lambda at: self._example(at, {}),
                is_corrected=self._is_corrected,
            )

    def losses(self, records: pa.RecordBatch, opened: Opened) -> list[Loss]:
        """Compare `opened`, the result of some or all of the records."""
        losses = self._by_declaration(records, opened)
        return losses or (list(self._stored.losses(records, opened)) if self._stored else [])

    def _by_declaration(self, records: pa.RecordBatch, opened: Opened) -> list[Loss]:
        errors = {at: error for at, error in _errors(opened).items() if at not in self._dead_letters}
        pairs = [self._pairs(earlier, opened) for earlier in self._earlier]
        if not (errors or any(pairs) or any(earlier.changes.rescaled for earlier in self._earlier)):
            return []
        causes: dict[Position, report.Cause] = {}
        loaded_by: dict[Position, _Earlier] = {}
        reasons = errors | (_errors(self._current_envelope().open(rows_at(records, errors))) if errors else {})
        required = {at: match[1] for at, reason in reasons.items() if (match := _NOT_NULL.fullmatch(reason))}
        for index, earlier in enumerate(self._earlier):
            before = self._earlier_envelope(index).open(records)
            causes |= self._changed(earlier, pairs[index], before.rows, opened.rows)
            rejected = rows_at(before.rows, errors)
            loaded_by |= dict.fromkeys(positions_of(rejected), earlier)
            for old, new in earlier.changes.moved:
                had_value = positions_of(rejected.filter(pa.array(old.counts(rejected) > 0)))
                if renamed := [at for at in had_value if required.get(at) == new.column.name]:
                    causes = dict.fromkeys(renamed, report.absent(old, new)) | causes
            # A release has loaded only records that were dead letters before it.
            if not (records := rows_at(records, set(positions_of(before.dead)))).num_rows:
                break
        for at in errors.keys() - causes.keys():
            if not self._is_intended(reasons[at], required.get(at), loaded_by.get(at)):
                causes[at] = report.REJECTED
        grouped: defaultdict[report.Cause, list[Position]] = defaultdict(list)
        for at in sorted(at for at in causes if at not in self._dead_letters):
            grouped[causes[at]].append(at)
        return [Loss(*cause, len(some), self._example(some[0], errors)) for cause, some in grouped.items()]

    def _pairs(self, earlier: _Earlier, opened: Opened) -> list[tuple[Field, Field]]:
        """Select the pairs in which the current field may lack a value."""
        is_same = _settings(earlier.topic) == _settings(self._topic)
        missing = [] if is_same else [pair for pair in earlier.changes.kept if pair[1].column.name in opened.beside]
        return [*earlier.changes.moved, *missing]

    def _changed(
        self, earlier: _Earlier, pairs: list[tuple[Field, Field]], before: pa.RecordBatch, after: pa.RecordBatch
    ) -> dict[Position, report.Cause]:
        before, after = _aligned(before, after)
        causes: dict[Position, report.Cause] = {}
        for some, find, describe in (
            (pairs, _is_missing, report.absent),
            (earlier.changes.rescaled, _differs, report.rescaled),
        ):
            for old, new in some:
                mask = find(old, new, before, after)
                if self._topic.deletes and new.column.name in self._unused:
                    mask &= ~after.column("_deleted").to_numpy(zero_copy_only=False)
                if mask.any():
                    positions = positions_of(after.select(_ROW_ID).filter(pa.array(mask)))
                    causes = dict.fromkeys(positions, describe(old, new)) | causes
        return causes

    def _is_intended(self, reason: str, required: str | None, earlier: _Earlier | None) -> bool:
        """Whether a new rejection comes from a newly declared constraint or from a corrected decoder.

        `earlier` is the declaration that accepts the record today, and `required` the column that is null.
        """
        if reason.endswith("unwrap_limit") or (earlier is None and self._is_corrected):
            return True
        if reason == NO_KEY:
            return any(not column.nullable for column in self._topic.key_columns)
        if required is None:
            return False
        if earlier is None:
            inferred = (column for each in self._earlier if not each.is_recorded for column in each.topic.columns)
            return any(column.name == required and column.nullable for column in inferred)
        before, now = ({c.name: (c.type, c.nullable) for c in topic.columns} for topic in (earlier.topic, self._topic))
        return before.get(required) != now.get(required)

    def _example(self, position: Position, errors: dict[Position, str]) -> str:
        topic, partition = self._work.topics.place(position[0])
        return f"{topic}-{partition} offset {position[1]}" + (f": {errors[position]}" if position in errors else "")


def _settings(topic: Topic) -> list[object]:
    """Return everything but the columns that determines how a topic is decoded."""
    formats = topic.value, topic.key
    return [each.model_dump(exclude={"columns"}) for each in formats if each and not isinstance(each, str)]


def _errors(opened: Opened) -> dict[Position, str]:
    return dict(zip(positions_of(opened.dead), opened.dead.column("error").to_pylist(), strict=True))


def _aligned(before: pa.RecordBatch, after: pa.RecordBatch) -> tuple[pa.RecordBatch, pa.RecordBatch]:
    """Return the rows that both batches have, in the same order."""
    if before.select(_ROW_ID).equals(after.select(_ROW_ID)):
        return before, after
    left, right = (
        pa.table(batch.select(_ROW_ID)).append_column(name, pa.array(np.arange(batch.num_rows)))
        for name, batch in (("before", before), ("after", after))
    )
    both = left.join(right, _ROW_ID, join_type="inner", use_threads=False)
    return before.take(both["before"].to_numpy()), after.take(both["after"].to_numpy())


def _is_missing(old: Field, new: Field, before: pa.RecordBatch, after: pa.RecordBatch) -> Rows:
    return (old.counts(before) > 0) & (new.counts(after) == 0)


def _differs(old: Field, new: Field, before: pa.RecordBatch, after: pa.RecordBatch) -> Rows:
    """Mark the rows whose numbers differ in magnitude. A record with a schema gives the same numbers at any scale."""

    def magnitudes(field: Field, rows: pa.RecordBatch) -> Any:
        values, numbers = field.values(rows)
        return np.bincount(numbers, np.abs(np.array(values.to_pylist(), float)), rows.num_rows)

    sums = magnitudes(old, before), magnitudes(new, after)
    return (old.counts(before) == new.counts(after)) & ~np.isclose(*sums, atol=0)
