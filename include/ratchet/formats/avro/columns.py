"""Vectorized conversion of scanned Avro fields to Arrow. Results must match fastavro and `formats.objects`."""

from __future__ import annotations

from typing import Any

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray

from ratchet.formats import object_columns
from ratchet.formats.avro.program import RANGES, Leaf
from ratchet.formats.binary import decimal_of
from ratchet.formats.columnar.arrays import Vector
from ratchet.formats.columnar.scan import ScanResult, column, gather_binary
from ratchet.spec.types import Type

_TIMESTAMPS = {
    "timestamp-millis": (1000, "UTC"),
    "timestamp-micros": (1, "UTC"),
    "local-timestamp-millis": (1000, None),
    "local-timestamp-micros": (1, None),
}


def vector(kind: Type, leaf: Leaf, scan: ScanResult, data: NDArray[np.uint8]) -> Vector:
    present = scan.present[leaf.slot].astype(bool) & (scan.faults[:, 0] == 0)
    logical = leaf.logical if (leaf.kind, leaf.logical) in RANGES else None
    if leaf.logical == "decimal" and leaf.kind in ("bytes", "fixed"):
        return object_columns.vector(kind, _decimals(leaf, scan, present, data))
    return column(kind, _array(leaf, logical, scan, present, data))


def _array(
    leaf: Leaf, logical: str | None, scan: ScanResult, present: NDArray[np.bool_], data: NDArray[np.uint8]
) -> pa.Array:
    """Return the field in the Arrow type closest to its Avro type."""
    numbers, missing = scan.values[leaf.slot], ~present
    match leaf.kind, logical:
        case "boolean", _:
            return pa.array(numbers.astype(bool), mask=missing)
        case "enum", _:
            assert isinstance(leaf.node, dict), "it has symbols"
            return pa.array(leaf.node["symbols"], pa.string()).take(pa.array(numbers, mask=missing))
        case "int", "date":
            return pa.array(numbers.astype(np.int32), mask=missing).cast(pa.date32())
        case (("int" | "long"), "time-millis" | "time-micros"):
            micros = numbers * (1000 if logical == "time-millis" else 1)
            return pa.array(micros, mask=missing).cast(pa.time64("us"))
        case (("int" | "long"), None):
            return pa.array(numbers, mask=missing)
        case "long", timestamp_type:
            assert timestamp_type is not None, "others have no range"
            unit, zone = _TIMESTAMPS[timestamp_type]
            return pa.array(numbers * unit, mask=missing).cast(pa.timestamp("us", zone))
        case (("float" | "double"), _):
            size = 4 if leaf.kind == "float" else 8
            raw = data[np.where(present, numbers, 0)[:, None] + np.arange(size)] if present.any() else None
            kind = np.dtype("<f4" if size == 4 else "<f8")
            floats = np.zeros(len(present), kind) if raw is None else np.ascontiguousarray(raw).view(kind)[:, 0]
            return pa.array(floats, mask=missing)
        case _:
            texts = gather_binary(numbers, np.where(present, scan.lengths[leaf.slot], 0), missing, data)
            return texts.view(pa.string()) if leaf.kind == "string" else texts


def _decimals(leaf: Leaf, scan: ScanResult, present: NDArray[np.bool_], data: NDArray[np.uint8]) -> list[Any]:
    assert isinstance(leaf.node, dict), "it has a scale"
    starts, lengths = scan.values[leaf.slot].tolist(), scan.lengths[leaf.slot].tolist()
    scale, buffer = leaf.node.get("scale", 0), data.tobytes()
    return [
        decimal_of(buffer[start : start + length], scale) if is_present else None
        for start, length, is_present in zip(starts, lengths, present.tolist(), strict=True)
    ]
