"""The rules for single values that Arrow can hold and PostgreSQL cannot."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import ClassVar

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.checks.rule import Rule, Violation
from ratchet.spec.columns import Column
from ratchet.spec.types import is_document

_COLUMN_DAYS = -2_440_588, 2_145_042_905
"""4714 BC and 5874897 AD, in days since 1970."""
_ELEMENT_DAYS = -719_162, 2_932_896
"""The years 1 to 9999: the checksum reads an array's elements as Python values."""
_DAY = 86_400_000_000
_DOCUMENT_BYTES, _VALUE_BYTES = 2**28 - 2**10, 2**30 - 2**20


class PostgresValues(Rule, frozen=True):
    """Text is valid and has no NUL character, and every value is within the range of its PostgreSQL type."""

    name: ClassVar[str] = "postgres_values"
    encoding: str = "utf-8"
    """The database's encoding, by its name in Python."""

    def violations(self, rows: pa.Table, columns: Sequence[Column]) -> Iterator[Violation]:
        for column in columns:
            start, longest = 0, _DOCUMENT_BYTES if is_document(column.type) else _VALUE_BYTES
            for chunk in rows.column(column.name).chunks:
                for index, problem in self._problems(chunk, longest):
                    yield start + index, f"column {column.name} {problem}"
                start += len(chunk)

    def _problems(self, values: pa.Array, longest: int, days: tuple[int, int] = _COLUMN_DAYS) -> Iterator[Violation]:
        kind = values.type
        if pa.types.is_list(kind):
            if problems := list(self._problems(values.flatten(), longest, _ELEMENT_DAYS)):
                ends = np.cumsum(pc.fill_null(values.value_lengths(), 0).to_numpy())
                yield from ((int(np.searchsorted(ends, index, "right")), problem) for index, problem in problems)
        elif pa.types.is_date32(kind):
            yield from _outside(values.view(pa.int32()), *days)
        elif pa.types.is_timestamp(kind):
            yield from _outside(values.view(pa.int64()), days[0] * _DAY, min((days[1] + 1) * _DAY, 2**63) - 1)
        elif pa.types.is_decimal(kind):
            yield from _invalid(values, "has more digits than declared")
        elif pa.types.is_string(kind):
            yield from self._text_problems(values)
        if kind in (pa.string(), pa.binary()) and values.nbytes > longest:
            yield from _where(pc.greater(pc.binary_length(values), longest), f"exceeds {longest:,} bytes")

    def _text_problems(self, values: pa.Array) -> Iterator[Violation]:
        # As signed bytes, ASCII without NUL is all positive.
        data = np.frombuffer(values.buffers()[2] or b"", np.int8)
        if data.min(initial=1) > 0:
            return
        if not data.all():
            yield from _where(pc.match_substring(values, "\0"), "contains a NUL character (0x00)")
        yield from _invalid(values, "is not valid UTF-8")
        if self.encoding != "utf-8":
            problem = f"has a character that the database's encoding, {self.encoding}, lacks"
            for index, _ in _where(pc.invert(pc.string_is_ascii(values)), problem):
                try:
                    values[index].as_py().encode(self.encoding)
                except UnicodeError:
                    yield index, problem


def _where(mask: pa.Array, problem: str) -> list[Violation]:
    return [(index, problem) for index in pc.indices_nonzero(mask).to_pylist()]


def _outside(numbers: pa.Array, least: int, greatest: int) -> list[Violation]:
    return _where(pc.or_(pc.less(numbers, least), pc.greater(numbers, greatest)), "has a year that is out of range")


def _invalid(values: pa.Array, problem: str, start: int = 0) -> list[Violation]:
    """Bisect for the values that fail Arrow's own validation."""
    try:
        values.validate(full=True)
    except pa.ArrowInvalid:
        if len(values) == 1:
            return [(start, problem)]
        half = len(values) // 2
        return _invalid(values[:half], problem, start) + _invalid(values[half:], problem, start + half)
    return []
