"""Decides whether the current declaration may reject a record that was loaded."""

from __future__ import annotations

import re

from ratchet.formats.envelope import NO_KEY
from ratchet.formats.fields import Field
from ratchet.formats.mapping import FormatMapping
from ratchet.spark.losses import report

_NOT_NULL = re.compile(r"(?:row \d+, )?(?:key )?column (\w+)(.*), wanted .* not null", re.DOTALL)


def required_column(error: str) -> str | None:
    """Return the column whose `not null`, or whose member's, caused a decoder's error."""
    return match[1] if (match := _NOT_NULL.fullmatch(error)) else None


def cause_of(error: str, mapping: FormatMapping) -> report.Cause | None:
    """Return None if the error comes from a new limit, or from a new `not null` on a field that was read before."""
    if error.endswith("unwrap_limit"):
        return None
    name, fields = _missing(error, mapping)
    if not fields:
        return report.REJECTED
    if not any(map(mapping.was_read, fields)):
        return report.newly_required(name)
    column = fields[0].column
    earlier = {(each.name, each.type, each.nullable) for each in mapping.earlier.columns}
    return report.REJECTED if error != NO_KEY and (column.name, column.type, column.nullable) in earlier else None


def _missing(error: str, mapping: FormatMapping) -> tuple[str, list[Field]]:
    """Return the name and the scalar fields of the required column or member that a record lacks."""
    if error == NO_KEY:
        required = [column for column in mapping.current.key_columns if not column.nullable]
        return ", ".join(each.name for each in required), [f for f in mapping.after.values() if f.column in required]
    if not (match := _NOT_NULL.fullmatch(error)):
        return "", []
    fields = [field for field in mapping.after.values() if field.column.name == match[1]]
    path = match[2].rpartition(": found ")[0]
    candidates = (field.members[:depth] for field in fields for depth in range(1, len(field.members) + 1))
    members = max((each for each in candidates if _leads_to(path, each)), key=len, default=())
    return ".".join((match[1], *members)), [field for field in fields if field.members[: len(members)] == members]


def _leads_to(path: str, members: tuple[str, ...]) -> bool:
    """Whether an error's path, which also has array indexes and map keys, consists of these members."""
    for member in members[:-1]:
        path = path.partition(f".{member}")[2]
    return path.endswith(f".{members[-1]}")
