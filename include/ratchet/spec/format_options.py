"""The options with which the built-in formats convert timestamps and text."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from pydantic import field_validator

from ratchet.spec.calendar import check_time_zone
from ratchet.spec.columns import Column
from ratchet.spec.source import DeclaredFormat
from ratchet.spec.types import Array, Json, LocalZone, Map, String, Struct, Timestamp, Type

DEFAULTS = {"timezone": "UTC", "nul_replacement": None}
_MAX_REPLACEMENT = 8


class FormatOptions(DeclaredFormat, frozen=True):
    """A format whose values ratchet converts itself.

    The fields are not in `DeclaredFormat`, because a custom format would ignore them, or may already use their names.
    """

    timezone: str = "UTC"
    """The IANA time zone of [timestamps that have none](../guides/formats.md#local-times)."""
    nul_replacement: str | None = None
    """The text that [replaces U+0000](../guides/formats.md#text-with-u0000), which PostgreSQL cannot store. `""`
    removes the character. By default, its record is a dead letter."""
    _check_timezone = field_validator("timezone")(check_time_zone)

    @field_validator("nul_replacement")
    @classmethod
    def _check_replacement(cls, text: str | None) -> str | None:
        if text and (len(text) > _MAX_REPLACEMENT or not text.isprintable()):
            raise ValueError(f'use up to {_MAX_REPLACEMENT} printable characters, or "" to remove U+0000')
        return text

    @property
    def names_timezone(self) -> bool:
        """Whether the spec sets `timezone`. An explicit UTC ends the warning about it without changing any hash."""
        return "timezone" in self.model_fields_set


def with_options(declared: object, columns: Iterable[Column], *, is_key: bool = False) -> tuple[Column, ...]:
    """Copy a format's options into the types of its columns, where every converter finds them."""
    if not isinstance(declared, FormatOptions) or all(getattr(declared, name) == DEFAULTS[name] for name in DEFAULTS):
        return tuple(columns)

    def convert(kind: Type) -> Type:
        match kind:
            case Timestamp() if declared.timezone != "UTC":
                return replace(kind, zone=LocalZone(declared.timezone, is_exact=is_key or kind.strict))
            case String() | Json():
                return replace(kind, nul_replacement=declared.nul_replacement)
            case Array(element):
                return Array(convert(element))
            case Map(value):
                return Map(convert(value), nul_replacement=declared.nul_replacement)
            case Struct(members):
                return Struct(tuple(replace(member, type=convert(member.type)) for member in members))
            case _:
                return kind

    return tuple(replace(column, type=convert(column.type)) for column in columns)
