"""Warnings about specs that are valid but can give wrong results or perform badly."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta

from ratchet.formats.debezium import Debezium
from ratchet.operate.project.expressions import inputs_of as _inputs
from ratchet.operate.project.expressions import names_in as _names
from ratchet.operate.project.expressions import statement_for as _statement
from ratchet.sinks.upsert import Upsert
from ratchet.spec.columns import RecordPart
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.tokens import tokens_of

FEW_RECORDS = 1_000
SHORT_INTERVAL = timedelta(seconds=30)


def _filter_warnings(spec: Pipeline) -> Iterator[str]:
    """Warn of SQL filters on columns for which a deletion may have no value."""
    if not spec.source.deletes:
        return
    fields = {column.name for column in spec.source.columns if not isinstance(column.source, RecordPart)}
    fields -= {*(column.name for column in spec.source.key_columns), *_change_metadata(spec)}
    for sink in spec.sinks:
        statement = _statement(spec, sink.name)
        if not (isinstance(sink, Upsert) and statement and statement.condition):
            continue
        keys = {name for key in sink.key_names for name in _inputs(statement, key.lower())}
        names = _names(tokens_of(statement.condition))
        filtered = sorted(field for field in fields if field.lower() in names - keys)
        if filtered and "_deleted" not in names:
            yield (
                f"{spec.name}: statement {sink.name!r} filters on {', '.join(filtered)}, for which a deletion may have "
                "no value, so deleted rows can stay in the sink. Write `where _deleted or (…)` to apply deletions, "
                "or `where not _deleted and (…)` to ignore them."
            )


def _change_metadata(spec: Pipeline) -> dict[str, str]:
    """Return the source of each column that comes from Debezium's envelope instead of the row."""
    value = spec.source.value
    envelope = value.enveloping if isinstance(value, Debezium) else ()
    return {c.name: str(c.source) for c in envelope if not str(c.source).startswith(("before.", "after."))}


def warnings_of(spec: Pipeline) -> Iterator[str]:
    """Yield the warnings that depend only on one spec."""
    yield from _filter_warnings(spec)
    for sink in spec.sinks:
        writes_files = sink.is_direct and sink.destinations[0].user_class is None and not sink.destinations[0].is_log
        if (
            writes_files
            and spec.runs
            and spec.runs.min_records < FEW_RECORDS
            and spec.runs.min_interval < SHORT_INTERVAL
        ):
            yield (
                f"{spec.name}: sink {sink.name!r} writes at least one file per transaction, and min_records is only "
                f"{spec.runs.min_records:,}. Set Arrivals(min_interval=…), or compact the table regularly."
            )
