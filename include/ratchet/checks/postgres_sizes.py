"""The rules for what must fit a PostgreSQL page: a B-tree index entry and a table row."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, ClassVar

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.checks.compression import compressed_size
from ratchet.checks.rule import Rule, Violation
from ratchet.sinks.types import DELETED
from ratchet.spec import types
from ratchet.spec.columns import Column
from ratchet.values.jsonb import Document, Number, parsed

Size = tuple[int, int]
"""The bytes of a stored value, and its alignment."""
_INLINE, _POINTER = 24, 18
"""PostgreSQL replaces a value above the first size with a TOAST pointer of the second."""


class TupleSize(Rule, frozen=True):
    """A limit on the stored size of some values together."""

    limit: ClassVar[int]
    largest_value: ClassVar[int]
    fields: tuple[str | int, ...]
    """The values in storage order: a column's name, or the width of a value that the row does not supply."""
    compression: str = "pglz"
    deletions: bool = True
    """Whether the limit applies to deletions."""

    @abstractmethod
    def _header(self, *, has_nulls: bool) -> int: ...

    @abstractmethod
    def _variable(self, length: int, data: bytes) -> Size:
        """Return the size of a variable-length value. `data` is empty where the stored bytes are not known."""

    @abstractmethod
    def _reason(self) -> str: ...

    def can_fail(self, columns: Sequence[Column]) -> bool:
        """Return whether any row of these columns could exceed the limit."""
        kinds = {column.name: column.type for column in columns}
        widths = (f if isinstance(f, int) else _largest(kinds[f]) or self.largest_value for f in self.fields)
        return self._header(has_nulls=True) + sum(width + 7 for width in widths) > self.limit

    def violations(self, rows: pa.Table, columns: Sequence[Column]) -> Iterator[Violation]:
        kinds = {column.name: column.type for column in columns}
        fields = [(rows.column(f), kinds[f]) if f in kinds else f for f in self.fields]
        if (
            self._header(has_nulls=True) + sum(self._widest(f) + 7 for f in fields if not isinstance(f, str))
            <= self.limit
        ):
            return
        bound = np.full(rows.num_rows, self._header(has_nulls=True), np.int64)
        for field in fields:
            if isinstance(field, tuple):
                bound = np.where(field[0].is_valid().to_numpy(), self._bound(bound, *field), bound)
            elif isinstance(field, int):
                bound += field + 7
        if not self.deletions and DELETED.name in rows.column_names:
            bound[rows.column(DELETED.name).to_numpy()] = 0
        for index in np.flatnonzero(bound > self.limit).tolist():
            sizes = [
                self._size(field[0][index], field[1]) if isinstance(field, tuple) else (field, min(field, 8))
                for field in fields
                if not isinstance(field, str)
            ]
            total = self._header(has_nulls=None in sizes)
            for size, alignment in filter(None, sizes):
                total = _aligned(total, alignment) + size
            if total > self.limit:
                yield index, self._reason()

    def _widest(self, field: int | tuple[pa.ChunkedArray, types.Type]) -> int:
        """Return a size that no value of the field exceeds, without its alignment."""
        if isinstance(field, int):
            return field
        values, kind = field
        if fixed := fixed_size(kind):
            return fixed[0]
        if isinstance(kind, types.String | types.Binary):
            return (pc.max(pc.binary_length(values)).as_py() or 0) + 4
        return _largest(kind) or self.largest_value

    def _bound(self, start: Any, values: pa.ChunkedArray, kind: types.Type) -> Any:
        """Return, for all rows at once, an offset that the end of the value cannot exceed."""
        if fixed := fixed_size(kind):
            return _aligned(start, fixed[1]) + fixed[0]
        if not isinstance(kind, types.String | types.Binary):
            return start + (_largest(kind) or self.largest_value + 3)
        lengths = pc.fill_null(pc.binary_length(values), 0).to_numpy()
        return start + np.where(lengths < _INLINE, lengths + 1, np.minimum(lengths + 4, self.largest_value) + 3)

    def _size(self, value: pa.Scalar, kind: types.Type) -> Size | None:
        if not value.is_valid:
            return None
        data = value.as_buffer().to_pybytes() if isinstance(kind, types.String | types.Binary) else b""
        return fixed_size(kind) or self._variable(_length(value, kind), data)


class IndexEntry(TupleSize, frozen=True):
    """An entry of a B-tree index takes at most a third of a page, after compression."""

    name: ClassVar[str] = "postgres_index_entry"
    limit: ClassVar[int] = 2704
    largest_value: ClassVar[int] = 2**30

    def _header(self, *, has_nulls: bool) -> int:
        return 16 if has_nulls else 8

    def _variable(self, length: int, data: bytes) -> Size:
        if length < 127:
            return length + 1, 1
        compressed = compressed_size(data, self.compression, self.limit) if length + 4 > 510 else None
        return compressed or length + 4, 4

    def _reason(self) -> str:
        names = ", ".join(field for field in self.fields if isinstance(field, str))
        return f"the index entry for {names} exceeds PostgreSQL's limit of {self.limit:,} bytes"


class TableRow(TupleSize, frozen=True):
    """A row takes at most one page, after its long values have moved to the TOAST table."""

    name: ClassVar[str] = "postgres_table_row"
    limit: ClassVar[int] = 8160
    largest_value: ClassVar[int] = _INLINE

    def _header(self, *, has_nulls: bool) -> int:
        return _aligned(23 + ((len(self.fields) + 7) // 8 if has_nulls else 0), 8)

    def _variable(self, length: int, data: bytes) -> Size:
        if length < _INLINE:
            return length + 1, 1
        if not data:
            # The length may be an upper bound, so a value that seems a little longer can still stay in the row.
            return _INLINE if length < 2 * _INLINE else _POINTER, 1
        # Only a very repetitive value compresses enough to stay in the row.
        compressed = compressed_size(data, self.compression, _INLINE) if len(set(data[:64])) < 14 else None
        return (compressed, 4) if compressed else (_POINTER, 1)

    def _reason(self) -> str:
        return f"its columns together exceed PostgreSQL's limit of {self.limit:,} bytes per row"


def fixed_size(kind: types.Type) -> Size | None:
    """Return the size of every value of a type, or None if it varies."""
    match kind:
        case types.Boolean():
            return 1, 1
        case types.Integer(bits) | types.Floating(bits):
            return bits // 8, bits // 8
        case types.Date():
            return 4, 4
        case types.Time() | types.Timestamp():
            return 8, 8
        case types.Uuid():
            return 16, 1
        case _:
            return None


def _largest(kind: types.Type) -> int | None:
    if isinstance(kind, types.Decimal):
        return 9 + kind.precision // 2
    fixed = fixed_size(kind)
    return fixed[0] if fixed else None


def _length(value: pa.Scalar, kind: types.Type) -> int:
    """Return the uncompressed length of a variable-length value without its header; an upper bound for documents."""
    if types.is_document(kind):
        return 8 + _jsonb_length(parsed(value.as_py()))
    if isinstance(kind, types.Decimal):
        return _numeric_length(format(value.as_py(), "f"))
    if isinstance(kind, types.Array):
        elements, fixed = value.values.drop_null(), fixed_size(kind.element)
        header = 20 + (_aligned(len(value.values), 64) // 8 if value.values.null_count else 0)
        return header + sum(fixed[0] if fixed else _aligned(4 + _length(e, kind.element), 4) for e in elements)
    return value.as_buffer().size


def _numeric_length(number: str) -> int:
    """Return two bytes plus two for each group of four digits, from the first nonzero group to the last."""
    whole, _, fraction = number.lstrip("-").partition(".")
    digits = whole.zfill(_aligned(len(whole), 4)) + fraction
    groups = [at // 4 for at, digit in enumerate(digits) if digit != "0"]
    return 2 + (2 * (groups[-1] - groups[0] + 1) if groups else 0)


def _jsonb_length(value: Document) -> int:
    if isinstance(value, Number):
        return 9 + _numeric_length(value)
    if isinstance(value, str):
        return len(value.encode())
    if isinstance(value, Mapping):
        value = [*value, *value.values()]
    return 7 + 4 * len(value) + sum(map(_jsonb_length, value)) if isinstance(value, Sequence) else 0


def _aligned(offset: Any, alignment: int) -> Any:
    return -(-offset // alignment) * alignment
