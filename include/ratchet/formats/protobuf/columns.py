"""Vectorized conversion of scanned Protobuf fields to Arrow. Results must match `protobuf.objects`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray

from ratchet.formats.columnar.arrays import Rows, Vector
from ratchet.formats.columnar.scan import ScanResult, column, gather_binary
from ratchet.formats.protobuf.objects import names_of
from ratchet.formats.protobuf.program import Leaf, Program
from ratchet.formats.protobuf.routes import Route
from ratchet.formats.protobuf.types import BINARY, BOOL, DOUBLE, FIXED64, FLOAT, SFIXED32, STRING, UINT64
from ratchet.formats.protobuf.well_known import is_timestamp, is_wrapper
from ratchet.spec.types import Integer, Timestamp, Type
from ratchet.values.arrow import arrow_type
from ratchet.values.moments import AFTER_LATEST, EARLIEST

if TYPE_CHECKING:
    from google.protobuf.descriptor import Descriptor, FieldDescriptor

_NONE: Rows = np.empty(0, np.int64)
_SECOND = 1_000_000
Mask = NDArray[np.bool_]


class ScalarColumn:
    """Builds the column of a singular scalar field. Values that failed the scan give nulls."""

    def __init__(self, kind: Type, program: Program, route: tuple[FieldDescriptor, ...]):
        self._kind, self._leaf = kind, program.leaf(route)
        enum = route[-1].enum_type
        self._numbers = None if enum is None or isinstance(kind, Integer) else names_of(enum)

    def vector(self, scan: ScanResult, data: NDArray[np.uint8]) -> Vector:
        captured = scan.present[self._leaf.slot].astype(bool)
        present = _presence(self._leaf, scan) & (scan.faults[:, 0] == 0)
        # A slot still holds the old value after another member of a oneof has replaced its message.
        numbers = np.where(captured & present, scan.values[self._leaf.slot], 0)
        if self._numbers is not None:
            return self._named(self._numbers, numbers, present)
        lengths = np.where(captured & present, scan.lengths[self._leaf.slot], 0)
        return column(self._kind, self._array(numbers, lengths, ~present, data))

    def _array(
        self, numbers: NDArray[np.int64], lengths: NDArray[np.int64], missing: Mask, data: NDArray[np.uint8]
    ) -> pa.Array:
        match self._leaf.field.type:
            case field_type if field_type == BOOL:
                return pa.array(numbers.astype(bool), mask=missing)
            case field_type if field_type == DOUBLE:
                return pa.array(numbers.view(np.float64), mask=missing)
            case field_type if field_type == FLOAT:
                return pa.array(numbers.astype(np.uint32).view(np.float32), mask=missing)
            case field_type if field_type == SFIXED32:
                return pa.array(numbers.astype(np.uint32).view(np.int32).astype(np.int64), mask=missing)
            case field_type if field_type in (UINT64, FIXED64) and (numbers < 0).any():
                return pa.array(numbers.view(np.uint64), mask=missing)
            case field_type if field_type in (STRING, BINARY):
                texts = gather_binary(numbers, lengths, missing, data)
                return texts.view(pa.string()) if field_type == STRING else texts
            case _:
                return pa.array(numbers, mask=missing)

    def _named(self, names: dict[int, str], numbers: NDArray[np.int64], present: Mask) -> Vector:
        """Map enum numbers to names, declining numbers that have none."""
        known = np.array(sorted(names), np.int64)
        at = np.minimum(np.searchsorted(known, numbers), len(known) - 1)
        nameless = present & (known[at] != numbers)
        texts = pa.array([names[number] for number in known.tolist()], pa.string())
        result = column(self._kind, texts.take(pa.array(at, mask=~present)))
        return Vector(result.array, np.union1d(result.declined, np.flatnonzero(nameless)), result.cut)


class TimestampColumn:
    """Builds the column of a Timestamp field. Values that failed the scan give nulls."""

    def __init__(self, kind: Timestamp, program: Program, route: tuple[FieldDescriptor, ...], message: Descriptor):
        self._kind = kind
        self._parts = [program.leaf((*route, message.fields_by_name[name])) for name in ("seconds", "nanos")]
        within = self._parts[0].within
        assert within is not None, "seconds are within a message"
        self._slot = within

    def vector(self, scan: ScanResult, data: NDArray[np.uint8]) -> Vector:
        present = scan.present[self._slot].astype(bool) & (scan.faults[:, 0] == 0)
        seconds, nanos = (
            np.where(scan.present[leaf.slot].astype(bool), scan.values[leaf.slot], 0) for leaf in self._parts
        )
        in_range = (seconds >= EARLIEST // _SECOND) & (seconds < AFTER_LATEST // _SECOND)
        in_range &= (nanos >= 0) & (nanos < 1_000_000_000)
        has_nanos = present & in_range & (nanos % 1000 != 0)
        invalid = present & (~in_range | (has_nanos & self._kind.strict))
        micros = np.where(in_range, seconds, 0) * _SECOND + np.where(in_range, nanos, 0) // 1000
        result = pa.array(micros, mask=~present).cast(arrow_type(self._kind))
        return Vector(result, np.flatnonzero(invalid), np.flatnonzero(has_nanos & ~invalid))


def null_column(kind: Type, count: int) -> Vector:
    """Return the column for a field that the message type lacks."""
    return Vector(pa.nulls(count, arrow_type(kind)), _NONE, _NONE)


def column_builder(kind: Type, program: Program, route: Route) -> ScalarColumn | TimestampColumn | None:
    """Return a column builder for the field, or None if it cannot be vectorized."""
    *_, last = route.fields
    if route.rest or any(each.is_repeated for each in route.fields):
        return None
    inner = last.message_type
    if inner is None:
        return ScalarColumn(kind, program, route.fields)
    if isinstance(kind, Timestamp) and is_timestamp(inner):
        return TimestampColumn(kind, program, route.fields, inner)
    if is_wrapper(inner):
        return ScalarColumn(kind, program, (*route.fields, inner.fields_by_name["value"]))
    return None


def _presence(leaf: Leaf, scan: ScanResult) -> Mask:
    """Return a presence mask. A field with implicit presence is present whenever its parent message is."""
    if leaf.field.has_presence:
        return scan.present[leaf.slot].astype(bool)
    return np.ones(len(scan.faults), bool) if leaf.within is None else scan.present[leaf.within].astype(bool)
