"""Detection of declared fields that no value contains, which usually indicates a misspelled name."""

# pyarrow generates its compute functions at import time.
# pyright: reportAttributeAccessIssue=false

from __future__ import annotations

from collections.abc import Iterable, Mapping
from difflib import SequenceMatcher
from functools import cache, partial
from typing import Any

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.formats.cells import elements_of, members_of
from ratchet.formats.json.structs import RowsOf, StructParser, join_values, path_of, raw_field
from ratchet.formats.port import Decoded
from ratchet.spec.columns import Column
from ratchet.values.unfit import Unfit

_SAMPLE_SIZE = 50
"""Number of records sampled for field names."""
_NAMES = 100
"""Maximum number of field names reported."""
_NEAR = 0.6


class Missing:
    """Checks whether the fields of all-null columns exist in the JSON values."""

    def __init__(self, columns: tuple[Column, ...], rows: RowsOf):
        self._columns = columns
        self._rows_of: RowsOf = rows
        self._parsers: dict[tuple[int, ...], StructParser] = {}

    def of(self, decoded: Decoded, values: pa.BinaryArray) -> tuple[frozenset[str], Mapping[str, frozenset[str]]]:
        """Return `Decoded.found` and `Decoded.beside`. Both are empty if there are no rows."""
        rows = decoded.columns
        if not rows.num_rows:
            return frozenset(), {}
        empty = [i for i in range(len(self._columns)) if rows.column(i).null_count == rows.num_rows]
        absent: dict[str, frozenset[str]] = {}
        if empty:
            good = values.filter(pc.is_null(decoded.errors))
            parser = self._parser(tuple(empty))
            objects = self._read(parser, good)
            names = cache(partial(self._names, values=good.slice(0, _SAMPLE_SIZE).to_pylist()))
            for place, number in enumerate(empty):
                if parser.usable and not parser.has(place, objects):
                    column = self._columns[number]
                    absent[column.name] = names(path_of(column)[:-1])
        return frozenset(c.name for c in self._columns if c.name not in absent), absent

    def _parser(self, empty: tuple[int, ...]) -> StructParser:
        if empty not in self._parsers:
            self._parsers[empty] = StructParser(tuple(self._columns[i] for i in empty), self._rows_of, "raw")
        return self._parsers[empty]

    def _read(self, parser: StructParser, good: pa.BinaryArray) -> list[Any]:
        read = parser.read(join_values(good), len(good))
        if read is None:
            assert not parser.usable, "a value that was decoded can be read as it was sent"
            return []
        return [row for value in read for row in value] if self._rows_of == "array" else read

    def _names(self, outer: tuple[str, ...], values: list[bytes]) -> frozenset[str]:
        found: dict[str, None] = {}
        for value in values:
            for raw in [bytes(r) for r in elements_of(value)] if self._rows_of == "array" else [value]:
                try:
                    inner = raw_field(raw.strip(), outer)
                    found |= dict.fromkeys(members_of(inner)) if inner is not None else {}
                except (Unfit, msgspec.MsgspecError):
                    continue
        return frozenset(list(found)[:_NAMES])


def nearest(name: str, names: Iterable[str]) -> tuple[str, ...]:
    """Return up to three similar names, starting with those that differ only in case or punctuation."""
    # Skip names that cannot be printed in an error or stored in the ledger.
    scored = [(_likeness(name, other), other) for other in names if other.isprintable()]
    return tuple(other for score, other in sorted(scored, key=lambda s: (-s[0], s[1])) if score >= _NEAR)[:3]


def _likeness(one: str, other: str) -> float:
    bare, other_bare = ("".join(c for c in n.lower() if c.isalnum()) for n in (one, other))
    return 2.0 if bare and bare == other_bare else SequenceMatcher(None, bare, other_bare).ratio()
