"""The rule for single values that PostgreSQL holds and an output format does not."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import ClassVar, Literal

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.checks.rule import Rule, Violation
from ratchet.checks.vectors import byte_lengths, list_sums, true_indexes
from ratchet.spec.columns import Column
from ratchet.spec.types import Array, Date, Floating, Json, Map, Struct, Timestamp, Type

_YEAR_1, _YEAR_10000 = -719_162, 2_932_897
"""In days since 1970."""
_MICROS_PER_DAY = 86_400_000_000
_DEEPEST = 499
"""Binary formats get nested columns through the JSON decoder, in which the row takes one level of 500."""
_STRING, _BRACKET = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"'), re.compile(r"[\[\]{}]")


class OutputValues(Rule, frozen=True):
    """Every value can be written in the format and read back unchanged."""

    name: ClassVar[str] = "output_values"
    format: Literal["json", "csv", "avro", "parquet", "delta", "iceberg", "arrow", "mariadb", "mysql"]

    def violations(self, rows: pa.Table, columns: Sequence[Column]) -> Iterator[Violation]:
        for column in columns:
            indexes, problem = self._check(column.type, rows.column(column.name))
            for index in indexes:
                yield index, f"column {column.name} {problem}"

    def _check(self, kind: Type, values: pa.ChunkedArray) -> tuple[list[int], str]:
        is_text = self.format in ("json", "csv")
        database = {"mariadb": "MariaDB", "mysql": "MySQL"}.get(self.format)
        match kind:
            case Floating() if is_text:
                return true_indexes(_not_finite(values)), f"is NaN or infinite, which {self.format.upper()} cannot hold"
            case Floating() if database:
                return true_indexes(_not_finite(values)), f"is NaN or infinite, which {database} cannot hold"
            case Json() if is_text:
                return true_indexes(pc.equal(values, "null")), "is JSON null, which would be read as a missing value"
            case Date():
                return true_indexes(_outside_years(values)), "has a date outside the years 1 to 9999"
            case Timestamp(unit) if self.format != "parquet" and not (is_text and unit):
                return true_indexes(_outside_years(values)), "has a timestamp outside the years 1 to 9999"
            case Array(Floating()):
                return _lists_with(values, _not_finite(pc.list_flatten(values))), "has NaN or infinity in an array"
            case Array(Date()):
                outside = _outside_years(pc.list_flatten(values))
                return _lists_with(values, outside), "has a date outside the years 1 to 9999"
            case Array() | Map() | Struct() if not is_text and not database and _contains_json(kind):
                suspects = np.flatnonzero(byte_lengths(values) > 2 * _DEEPEST).tolist()
                too_deep = [index for index in suspects if _is_too_deep(values[index].as_py())]
                return too_deep, f"is nested more than {_DEEPEST} levels deep"
            case _:
                return [], ""


def _not_finite(values: pa.ChunkedArray) -> pa.ChunkedArray:
    return pc.invert(pc.is_finite(values))


def _outside_years(values: pa.ChunkedArray) -> pa.ChunkedArray:
    storage, per_day = (pa.int32(), 1) if pa.types.is_date(values.type) else (pa.int64(), _MICROS_PER_DAY)
    numbers = values.cast(storage)
    return pc.or_(pc.less(numbers, _YEAR_1 * per_day), pc.greater_equal(numbers, _YEAR_10000 * per_day))


def _lists_with(lists: pa.ChunkedArray, element_mask: pa.ChunkedArray) -> list[int]:
    if not pc.any(element_mask).as_py():
        return []
    return np.flatnonzero(list_sums(lists, pc.fill_null(element_mask, False).to_numpy())).tolist()


def _contains_json(kind: Type) -> bool:
    match kind:
        case Array(inner) | Map(inner):
            return _contains_json(inner)
        case Struct(members):
            return any(_contains_json(member.type) for member in members)
        case _:
            return isinstance(kind, Json)


def _is_too_deep(document: str) -> bool:
    if document.count("[") + document.count("{") <= _DEEPEST:
        return False
    brackets = _BRACKET.findall(_STRING.sub("", document))
    return max(accumulate(1 if bracket in "[{" else -1 for bracket in brackets)) > _DEEPEST
