"""Applies the checks of the writer and the vote to rows in memory, for a preview."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence

import pyarrow as pa

from ratchet.errors import TransformError
from ratchet.ledger.work import OffsetRange
from ratchet.sinks.delta import duplicates_message, overlap_message
from ratchet.sinks.encoding.forms import canonicalize
from ratchet.sinks.lookup import sink_of
from ratchet.sinks.port import Sink
from ratchet.sinks.types import POSITION
from ratchet.sinks.writer import check_not_null, check_own
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline

Position = tuple[int, ...]


def check_outputs(spec: Pipeline, tables: Mapping[str, pa.Table], ranges: Sequence[OffsetRange]) -> None:
    """Raise TransformError if a run would reject these rows, which are given by sink."""
    for name, rows in tables.items():
        if rows.num_rows:
            sink = sink_of(spec, name)
            check_own(sink, rows, ranges)
            check_not_null(sink, _merged(spec, sink, rows), f"{spec.name}: ")
    check_positions(spec, tables)


def check_positions(spec: Pipeline, tables: Mapping[str, pa.Table]) -> None:
    """Raise TransformError for a repeated position, or a record that is both a row and a dead letter."""
    sinks = {name: sink_of(spec, name) for name, rows in tables.items() if rows.num_rows}
    stored = {name: _positions(sink, _merged(spec, sink, tables[name])) for name, sink in sinks.items()}
    rejected = {position[:2] for position in stored.get(DEAD_LETTERS, ())}
    for name, positions in stored.items():
        if fault := _duplicate(positions) or (name != DEAD_LETTERS and _overlap(positions, rejected)):
            raise TransformError(f"{spec.name}: {name}: {fault}.")


def _merged(spec: Pipeline, sink: Sink, rows: pa.Table) -> pa.Table:
    """A run checks only the rows that remain after those with the same key are merged."""
    return sink.combine(canonicalize(sink.name, rows, sink.needed, private=spec.private))


def _positions(sink: Sink, rows: pa.Table) -> list[Position]:
    columns = [rows.column(each.name).to_numpy().tolist() for each in POSITION if each in sink.written]
    return list(zip(*columns, strict=True))


def _duplicate(positions: Sequence[Position]) -> str | None:
    extra = Counter(each[0] for each in positions) - Counter(each[0] for each in set(positions))
    return duplicates_message(extra[min(extra)], min(extra)) if extra else None


def _overlap(positions: Sequence[Position], rejected: set[Position]) -> str | None:
    return next((overlap_message(*each[:2]) for each in positions if each[:2] in rejected), None)
