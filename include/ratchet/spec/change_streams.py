"""Change streams: topics whose format declares that each record is the state of a row in a source table."""

from __future__ import annotations

from ratchet.spec.columns import Column, FieldPath
from ratchet.spec.source import Topic

_OF_THE_RECORD = ("_offset", "_timestamp", "_headers", "_record")
_OPERATIONS = ("op", "__op", "__deleted")


def is_change_stream(source: Topic) -> bool:
    """Return whether the records are changes of a table. Other topics carry events, even if they have tombstones."""
    return source.deletes and is_from_connector(source)


def is_from_connector(source: Topic) -> bool:
    return source.value.kind in ("debezium", "kafka_connect")


def event_columns(source: Topic) -> list[str]:
    """Return the columns, hidden ones included, that describe a record and not its row."""
    declared = (column.name for column in source.value.fields if _describes_event(source, column))
    # The number of a partition includes that of its topic.
    return [*declared, *_OF_THE_RECORD, *["_partition"] * source.is_several]


def operation_columns(source: Topic) -> list[str]:
    """Return the columns by which a transform can recognize a deletion."""
    columns = (column for column in source.value.fields if _describes_event(source, column))
    return ["_deleted", *(column.name for column in columns if str(column.source) in _OPERATIONS)]


def _describes_event(source: Topic, column: Column) -> bool:
    if not isinstance(column.source, FieldPath):
        return column.source.part in _OF_THE_RECORD or (column.source.part == "_topic" and source.is_several)
    field = column.source.names[0]
    if source.value.kind == "kafka_connect":
        return field.startswith("__")
    return field != "after" and column.name not in {
        *(c.name for c in source.value.row_columns),
        *source.value.documents,
    }
