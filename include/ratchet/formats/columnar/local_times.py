"""Vectorized conversion of local times to instants, with the same results as `values.local_times`."""

from __future__ import annotations

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.formats.columnar.arrays import Vector
from ratchet.spec.types import LocalZone
from ratchet.values.local_times import offsets_at
from ratchet.values.moments import AFTER_LATEST, EARLIEST

_HOUR = 3_600_000_000
_MARGIN = 24 * _HOUR


def lacks_zone(texts: pa.Array) -> pa.BooleanArray:
    """Mark the valid ISO 8601 timestamps that have no UTC offset."""
    return pc.match_substring_regex(texts, r"^.{11}[0-9:.]+$")


def to_instants(vector: Vector, zone: LocalZone, is_local: pa.BooleanArray) -> Vector:
    """Convert the marked rows, which were read as UTC. Those near a clock change or the years' limits are declined."""
    array = vector.array
    rows = np.flatnonzero(pc.and_(is_local.fill_null(False), array.is_valid()).to_numpy(zero_copy_only=False))
    if not len(rows):
        return vector
    micros = array.view(pa.int64()).fill_null(0).to_numpy().copy()
    hours, positions = np.unique(micros[rows] // _HOUR, return_inverse=True)
    offsets = [_offset_throughout(hour * _HOUR, zone) for hour in hours.tolist()]
    micros[rows] -= np.array([offset or 0 for offset in offsets], np.int64)[positions]
    uncertain = rows[np.array([offset is None for offset in offsets])[positions]]
    instants = pa.array(micros, mask=array.is_null().to_numpy(zero_copy_only=False)).view(array.type)
    return Vector(instants, np.union1d(vector.declined, uncertain), vector.cut)


def _offset_throughout(start: int, zone: LocalZone) -> int | None:
    """Return the UTC offset of a local hour, unless it has several."""
    if not EARLIEST + _MARGIN <= start < AFTER_LATEST - _MARGIN:
        return None
    offsets = {*offsets_at(start, zone), *offsets_at(start + _HOUR - 1, zone)}
    return offsets.pop() if len(offsets) == 1 else None
