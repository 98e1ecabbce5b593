"""Detection of declared fields that no value contains, which usually indicates a misspelled name."""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Mapping
from difflib import SequenceMatcher
from functools import cache, partial

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.formats.cells import elements_of, members_of
from ratchet.formats.json.paths import RowsOf, path_of, paths_of, raw_field
from ratchet.formats.port import Decoded
from ratchet.spec.columns import Column
from ratchet.values.unfit import Unfit

_SAMPLE_SIZE = 50
"""Number of records sampled for field names."""
_NAMES = 100
"""Maximum number of field names reported."""
_NEAR = 0.6
_NEEDS_ESCAPE = re.compile(r'[\\"\x00-\x1f]')
"""No field is reported as missing while an all-null column has such a character in its path."""


def found_and_beside(
    columns: tuple[Column, ...], rows: RowsOf, present: Container[str], decoded: Decoded, values: pa.BinaryArray
) -> tuple[frozenset[str], Mapping[str, frozenset[str]]]:
    """Return `Decoded.found` and `Decoded.beside` for JSON values. Both are empty if there are no rows.

    `present` names at least the all-null columns whose field occurred in a valid value.
    """
    count = decoded.columns.num_rows
    if not count:
        return frozenset(), {}
    empty = [c for c, array in zip(columns, decoded.columns.columns, strict=True) if array.null_count == count]
    absent = [column for column in empty if column.name not in present]
    beside: dict[str, frozenset[str]] = {}
    if absent and not any(_NEEDS_ESCAPE.search(name) for c in empty for path in paths_of(c) for name in path):
        valid = pc.indices_nonzero(decoded.errors.is_null()).slice(0, _SAMPLE_SIZE)
        names = cache(partial(_names, rows=rows, values=values.take(valid).to_pylist()))
        beside = {column.name: names(path_of(column)[:-1]) for column in absent}
    return frozenset(c.name for c in columns if c.name not in beside), beside


def _names(outer: tuple[str, ...], rows: RowsOf, values: list[bytes]) -> frozenset[str]:
    found: dict[str, None] = {}
    for value in values:
        for raw in [bytes(r) for r in elements_of(value)] if rows == "array" else [value]:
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
