"""Vectorized conversion of parsed values to Arrow. Uncertain rows are declined and left to `Cells`."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, TypeVar

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.formats.cells import Cell, Cells
from ratchet.formats.objects import Objects
from ratchet.spec.types import (
    Decimal,
    Timestamp,
    Type,
)
from ratchet.values import moments
from ratchet.values.arrow import arrow_type
from ratchet.values.unfit import Unfit

Data = np.ndarray[Any, np.dtype[np.uint8]]
Rows = np.ndarray[Any, np.dtype[np.int64]]
Reader = TypeVar("Reader", Cells, Objects)
_NONE: Rows = np.empty(0, np.int64)
_MAX_DIGITS = 38
_DAY = 86_400_000_000


@dataclass(frozen=True)
class Vector:
    """A converted column. Rows in `declined` hold no valid result. `cut` lists rows with truncated timestamps."""

    array: pa.Array
    declined: Rows
    cut: Rows


def plain_decimals(kind: Decimal, texts: pa.Array, longest: int) -> Vector | None:
    """Cast decimals without an exponent, which Arrow converts exactly. Returns None if a value does not fit.

    Arrow does not detect overflow while rescaling: it casts 5405249.45 to decimal(38,38) as 0.16. Values that might
    exceed 128 bits therefore go through 256 bits, which suffice at any scale. `longest` is the maximum text length.
    """
    if longest > _MAX_DIGITS:
        return None
    try:
        if longest + kind.scale > _MAX_DIGITS:
            texts = texts.cast(pa.decimal256(2 * _MAX_DIGITS, kind.scale))
        return Vector(texts.cast(arrow_type(kind)), _NONE, _NONE)
    except pa.ArrowInvalid:
        return None


def epoch_timestamps(kind: Timestamp, cells: list[int | None]) -> Vector:
    """Convert integers since the epoch to timestamps."""
    if kind.unit in ("micros", "millis", "seconds"):
        factor = {"micros": 1, "millis": 1000, "seconds": 1_000_000}[kind.unit]
        bound = (moments.AFTER_LATEST - _DAY) // factor
        try:
            numbers = pa.array(cells, pa.int64())
        except (pa.ArrowInvalid, OverflowError):
            numbers = None
        if numbers is not None and _within(numbers, (moments.EARLIEST + _DAY) // factor, bound):
            return Vector(pc.multiply(numbers, factor).cast(pa.timestamp("us", "UTC")), _NONE, _NONE)
    return convert_each(kind, cells, Cells(), lambda reader, kind, number: reader.of_text(kind, str(number).encode()))


def parse_timestamps(kind: Timestamp, texts: pa.Array) -> Vector:
    """Parse timestamps with Arrow if all have a common layout, and otherwise one by one."""
    if _has_common_layout(texts):
        for unit in ("us", "ns"):
            try:
                parsed = texts.cast(pa.timestamp(unit, "UTC"))
            except pa.ArrowInvalid:
                continue
            return _truncate(parsed, texts, unit, kind.strict)
    return convert_each(
        kind, texts.to_pylist(), Cells(), lambda reader, kind, text: reader.of_text(kind, text.encode())
    )


def _truncate(parsed: pa.Array, texts: pa.Array, unit: str, strict: bool) -> Vector:
    """Truncate parsed timestamps to microseconds, declining those near or beyond the supported range."""
    if unit == "ns":
        nanos = parsed.cast(pa.int64()).fill_null(0).to_numpy()
        cut = np.flatnonzero(nanos % 1000)
        micros = pa.array(nanos // 1000, mask=texts.is_null().to_numpy(zero_copy_only=False))
    else:
        micros, cut = parsed.cast(pa.int64()), _NONE
    array = micros.cast(pa.timestamp("us", "UTC"))
    if within_years(micros):
        return Vector(array, cut if strict else _NONE, cut)
    values = micros.fill_null(0).to_numpy()
    outside = (values < moments.EARLIEST + _DAY * 2) | (values >= moments.AFTER_LATEST - _DAY * 2)
    return Vector(array, np.union1d(np.flatnonzero(outside), cut if strict else _NONE), cut)


def _has_common_layout(texts: pa.Array) -> bool:
    """Return whether every text has the layout `yyyy-mm-ddThh:mm:ss…` with a common UTC offset.

    For this layout, any text that Arrow accepts has the same value in `Cells`.
    """
    present = texts.drop_null() if texts.null_count else texts
    if not len(present):
        return False
    _, offsets, data = present.buffers()
    ends = np.frombuffer(offsets, np.int32)[present.offset : present.offset + len(present) + 1].astype(np.int64)
    letters = np.frombuffer(data, np.uint8)
    begin, end = ends[:-1], ends[1:]
    if (end - begin).min() < 20 or not ((letters[begin + 13] == 0x3A) & (letters[begin + 16] == 0x3A)).all():
        return False
    zulu = letters[end - 1] == 0x5A
    sign, colon = letters[end - 6], letters[end - 3]
    hours = (letters[end - 5].astype(np.int64) - 0x30) * 10 + letters[end - 4].astype(np.int64) - 0x30
    offset = ((sign == 0x2B) | (sign == 0x2D)) & (colon == 0x3A) & (hours < 18)
    return bool((zulu | offset).all())


def within_years(micros: pa.Array) -> bool:
    """Return whether all epoch microseconds are safely within the years 1 to 9999."""
    return _within(micros, moments.EARLIEST + _DAY * 2, moments.AFTER_LATEST - _DAY * 2)


def _within(numbers: pa.Array, least: int, greatest: int) -> bool:
    result = pc.min_max(numbers)
    low, high = result["min"].as_py(), result["max"].as_py()
    return low is None or (least <= low and high < greatest)


def convert_each(kind: Type, cells: Iterable[Any], reader: Reader, read: Callable[[Reader, Type, Any], Cell]) -> Vector:
    """Convert cells one by one, declining those for which `read` raises Unfit."""
    result: list[Any] = []
    declined: list[int] = []
    cut: list[int] = []
    for i, cell in enumerate(cells):
        value = None
        if cell is not None:
            before = reader.cut
            try:
                value = read(reader, kind, cell)
            except Unfit:
                declined.append(i)
            cut += [i] * (reader.cut - before)
        result.append(value)
    return Vector(pa.array(result, arrow_type(kind)), _rows(declined), _rows(cut))


def _rows(numbers: list[int]) -> Rows:
    return np.array(numbers, np.int64) if numbers else _NONE


def buffers_of(values: pa.BinaryArray) -> tuple[Data, Rows, Rows]:
    """Return the data buffer, and the start and end offset of each value."""
    _, offsets, data = values.buffers()
    if offsets is None or data is None:
        return np.zeros(0, np.uint8), np.zeros(len(values), np.int64), np.zeros(len(values), np.int64)
    at = np.frombuffer(offsets, np.int32)[values.offset : values.offset + len(values) + 1].astype(np.int64)
    return np.frombuffer(data, np.uint8), at[:-1], at[1:]
