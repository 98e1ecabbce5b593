"""The marker that stands for a large value that an update left unchanged, and that the connector therefore omitted.

The marker is an ordinary value of the column's type, so it passes through transforms and is stored in the deltas.
Merging the deltas replaces it with the key's previous value, which a replay can change.

The marker is part of the stored format.
"""

from __future__ import annotations

from ratchet.spec.columns import Column
from ratchet.spec.types import Array, Binary, Floating, Integer, Json, String, Type

WORD = "__ratchet_unchanged_7f3a9c"
TEXT = f'"{WORD}"'
"""Valid JSON, so that a json column and a string column can pass it to each other."""

Marker = str | bytes | list[str] | list[int]


def marker_of(kind: Type) -> Marker | None:
    """Return the marker as Arrow and Spark have it, or None if this type has none."""
    match kind:
        case String() | Json():
            return TEXT
        case Binary():
            return WORD.encode()
        case Array(String()):
            return [WORD]
        case Array(Integer() | Floating()):
            return list(WORD.encode())
        case _:
            return None


def is_marker(value: object, kind: Type) -> bool:
    """Return whether a value that was read from PostgreSQL is the marker. The driver may have parsed it as JSON."""
    return value is not None and (value == marker_of(kind) or (isinstance(kind, Json) and value == WORD))


def sql_text(marker: Marker) -> str:
    """Return the text that PostgreSQL reads as the marker."""
    if isinstance(marker, list):
        return "{" + ",".join(map(str, marker)) + "}"
    return marker if isinstance(marker, str) else marker.decode()


def reason(column: Column) -> str:
    """Return the reason of a dead letter whose unchanged value cannot be filled in."""
    return (
        f"column {column.name}: found no value, wanted {column.type}; the source's log does not have values that are "
        "stored apart and were not changed, and the transform or a sink may need this one: set the table's REPLICA "
        "IDENTITY to FULL"
    )
