"""The `document` option of formats: a `json` column that holds the whole row."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from ratchet.spec.columns import IDENTIFIER, Column, FieldPath
from ratchet.spec.types import JSON


def document_columns(name: str | None) -> tuple[Column, ...]:
    return () if name is None else (Column(name, JSON),)


def check_document(name: str | None, columns: Sequence[Column]) -> None:
    """Raise ValueError unless the name is valid and occurs only once among all of a format's columns."""
    if name is None:
        return
    if not IDENTIFIER.fullmatch(name):
        raise ValueError(f'document: {name!r} is not a legal column name. Give only a name, as in document="raw"')
    if sum(column.name.lower() == name.lower() for column in columns) > 1:
        raise ValueError(f"document: column {name!r} is declared twice. Remove it from columns, or choose another name")


def with_document_path(name: str | None, columns: Sequence[Column]) -> tuple[Column, ...]:
    """Give the document's column the empty path, by which decoders read the whole row."""
    return tuple(replace(c, origin=FieldPath(())) if c.name == name else c for c in columns)
