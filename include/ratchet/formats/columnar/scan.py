"""Batch decoding shared by the binary formats that have a compiled scanner.

Columns are built directly from the scan if every schema in the batch allows it. Uncertain values and all other batches
are parsed by the format's library, which only sees values that passed the scan.
"""

# pyarrow generates its compute functions at import time.
# pyright: reportAttributeAccessIssue=false

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Generic, Protocol, TypeVar

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray

from ratchet.formats.columnar.arrays import Rows, Vector
from ratchet.formats.object_columns import ObjectColumns
from ratchet.formats.port import Decoded, NoRow
from ratchet.spec.columns import Column

Data = NDArray[np.uint8]


@dataclass(frozen=True)
class Walked:
    """The scanner's output for the values `data[starts[i]:ends[i]]`.

    `faults` is indexed by value. `values`, `lengths` and `present` are indexed by slot, then by value.
    """

    starts: Rows
    ends: Rows
    faults: NDArray[np.int64]
    values: NDArray[np.int64]
    lengths: NDArray[np.int64]
    there: NDArray[np.uint8]

    @classmethod
    def of(cls, slots: int, starts: Rows, ends: Rows) -> Walked:
        """Allocate the arrays for the scanner to fill."""
        shape = (slots, len(starts))
        return cls(
            starts,
            ends,
            np.empty((len(starts), 3), np.int64),
            np.zeros(shape, np.int64),
            np.zeros(shape, np.int64),
            np.zeros(shape, np.uint8),
        )


class WrittenSo(Protocol):
    """Reads the values of one writer's schema."""

    def walked(self, data: Data, starts: Rows, ends: Rows) -> Walked: ...

    def vectors(self, walked: Walked, data: Data) -> list[Vector] | None:
        """Build columns from a scan, or return None if that is unsupported. Invalid values give nulls."""
        ...

    def fault(self, walked: Walked, i: int, size: int) -> NoRow:
        """Return the error for value `i`, which has `size` bytes and failed the scan."""
        ...

    def value(self, data: bytes) -> object:
        """Parse a value that passed the scan, or return NoRow."""
        ...


W = TypeVar("W", bound=WrittenSo)
Some = TypeVar("Some", bound=WrittenSo, covariant=True)


class Schemas(Protocol[Some]):
    """Resolves the writer's schema of each value."""

    def written(self, values: pa.BinaryArray, headers: pa.ListArray | None) -> Sequence[tuple[Some, int] | NoRow]:
        """Return each value's reader and the length of its framing prefix."""
        ...


class OneSchema:
    """Uses the spec's schema for every value."""

    def __init__(self, written: WrittenSo):
        self._written = written

    def written(self, values: pa.BinaryArray, headers: pa.ListArray | None) -> list[tuple[WrittenSo, int] | NoRow]:
        return [(self._written, 0)] * len(values)


class Batch(Generic[W]):
    """A batch of values, grouped by schema and scanned."""

    def __init__(self, schemas: Schemas[W], values: pa.BinaryArray, headers: pa.ListArray | None):
        said = schemas.written(values, headers)
        self.groups: dict[W, list[int]] = {}
        """The value indexes for each schema."""
        for i, of in enumerate(said):
            if not isinstance(of, NoRow):
                self.groups.setdefault(of[0], []).append(i)
        self.data, starts, ends = _laid_out(values)
        # Do not add in place: `starts` and `ends` are overlapping views of one array.
        starts = starts + np.array([0 if isinstance(of, NoRow) else of[1] for of in said], np.int64)
        self.faults: dict[int, NoRow] = {i: of for i, of in enumerate(said) if isinstance(of, NoRow)}
        self.walked: dict[W, Walked] = {}
        for written, members in self.groups.items():
            at = np.array(members, np.int64)
            walked = self.walked[written] = written.walked(self.data, starts[at], ends[at])
            for k in np.flatnonzero(walked.faults[:, 0]).tolist():
                self.faults[members[k]] = written.fault(walked, k, int(ends[at[k]] - starts[at[k]]))
        self._said, self._starts, self._ends = said, starts, ends

    def __len__(self) -> int:
        return len(self._said)

    def written(self, i: int) -> W:
        """Return the reader of a value that passed the scan."""
        of = self._said[i]
        assert not isinstance(of, NoRow), "it has no fault"
        return of[0]

    def value(self, i: int) -> object:
        """Return the parsed value, or NoRow."""
        if i in self.faults:
            return self.faults[i]
        return self.written(i).value(self.data[self._starts[i] : self._ends[i]].tobytes())


class WalkedDecoder:
    """Decodes values with the readers from `schemas`. `objects` converts those that cannot be vectorized."""

    def __init__(self, columns: tuple[Column, ...], schemas: Schemas[WrittenSo], objects: ObjectColumns):
        self.columns, self._schemas, self._objects = columns, schemas, objects

    def decode(self, values: pa.BinaryArray, headers: pa.ListArray | None = None) -> Decoded:
        return self.decode_batch(Batch(self._schemas, values, headers))

    def decode_batch(self, batch: Batch[WrittenSo]) -> Decoded:
        parts = [written.vectors(walked, batch.data) for written, walked in batch.walked.items()]
        at_once = [part for part in parts if part is not None]
        if not batch.groups or len(at_once) < len(parts):
            return self._objects.decoded([batch.value(i) for i in range(len(batch))])
        vectors, parents = _joined(at_once, [np.array(members, np.int64) for members in batch.groups.values()])
        return self._objects.joined(len(batch), vectors, parents, set(batch.faults), batch.value)


def _joined(parts: list[list[Vector]], members: list[Rows]) -> tuple[list[Vector], Rows]:
    """Merge the columns of all groups in value order. Also return each row's value index."""
    if len(parts) == 1:
        return parts[0], members[0]
    numbers = np.concatenate(members)
    order = np.argsort(numbers)
    place, before = np.argsort(order), np.cumsum([0, *map(len, members)])
    columns: list[Vector] = []
    for of in zip(*parts, strict=True):
        array = pa.concat_arrays([each.array for each in of]).take(pa.array(order))
        declined, cut = (
            np.sort(place[np.concatenate([rows + k for rows, k in zip(each, before, strict=False)]).astype(np.int64)])
            for each in ([v.declined for v in of], [v.cut for v in of])
        )
        columns.append(Vector(array, declined, cut))
    return columns, numbers[order]


def _laid_out(values: pa.BinaryArray) -> tuple[Data, Rows, Rows]:
    """Return the data buffer, and the start and end offset of each value."""
    _, offsets, data = values.buffers()
    if offsets is None or data is None:
        return np.zeros(0, np.uint8), np.zeros(len(values), np.int64), np.zeros(len(values), np.int64)
    at = np.frombuffer(offsets, np.int32)[values.offset : values.offset + len(values) + 1].astype(np.int64)
    return np.frombuffer(data, np.uint8), at[:-1], at[1:]
