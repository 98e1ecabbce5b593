"""Refuses an Arrow transform whose `dropna()` sees the metadata, and so drops every record without a key or headers."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

import pyarrow as pa

from ratchet.errors import TransformError
from ratchet.spec.metadata import METADATA, named_metadata
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline

_FILLERS = {"_key": b"0", "_headers": []}
_SAMPLE = 16


def complete_records(records: pa.Table) -> pa.Table:
    """Return the records that have no null source column, which a `dropna()` is meant to keep."""
    for name in (name for name in records.column_names if name not in METADATA and records[name].null_count):
        records = records.filter(records[name].is_valid())
    return records


def check_null_metadata(spec: Pipeline, apply: Callable[[pa.Table], Mapping[str, pa.Table]], records: pa.Table) -> None:
    """Raise TransformError if null metadata empties a sink. Unlike a filter, `dropna()` also sees unnamed columns."""

    def sinks_with_rows(nulls: Collection[str]) -> set[str]:
        outputs = apply(_with_metadata(records.slice(0, _SAMPLE), nulls))
        return {name for name, rows in outputs.items() if rows.num_rows} - {DEAD_LETTERS}

    try:
        sinks = sinks_with_rows(())
        sinks = sinks and sinks - sinks_with_rows(_FILLERS)
        sinks = sinks and sinks - sinks_with_rows({*_FILLERS, "_timestamp", "_record"} - named_metadata(spec))
    except TransformError:
        return
    if sinks:
        raise TransformError(
            f"{spec.name}: sink {min(sinks)!r}: {spec.transform} drops every record without a Kafka key "
            "or headers, because dropna or drop_null also sees the metadata columns. Name the columns that must "
            'not be null, as in dropna(subset=["amount"]) or filter(pc.field("amount").is_valid()).'
        )


def _with_metadata(records: pa.Table, nulls: Collection[str]) -> pa.Table:
    """Give each record a key and headers, and then clear the columns in `nulls`."""
    for name in {*_FILLERS, *nulls}:
        index, values = records.schema.get_field_index(name), records[name]
        if name in nulls:
            values = pa.nulls(len(values), values.type)
        else:
            values = pa.array([_FILLERS[name] if each is None else each for each in values.to_pylist()], values.type)
        records = records.set_column(index, name, values)
    return records
