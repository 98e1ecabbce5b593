"""The scanner's tables for a set of columns, and the scan of a batch with them.

Importing this module loads or compiles machine code.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray

from ratchet.formats.columnar.arrays import Rows, Vector
from ratchet.formats.columnar.scan import Data, buffers_of
from ratchet.formats.json import scalars, scanner
from ratchet.formats.json.columns import Spans, convert, is_compiled, split
from ratchet.formats.json.paths import RowsOf, path_of
from ratchet.spec.columns import Column


@dataclass(frozen=True)
class Scan:
    """The columns of a batch, and each row's value index. The rows of `doubtful` values hold no valid result.

    `present` names the columns that are null in all other rows although one of these has the field.
    """

    vectors: list[Vector]
    parents: Rows
    doubtful: set[int]
    present: set[str]


class Program:
    """Scans JSON values for the declared columns."""

    def __init__(self, columns: tuple[Column, ...], rows: RowsOf, quoted_numbers: bool, max_depth: int):
        self._columns, self._rows, self._quoted_numbers = columns, rows, quoted_numbers
        # An array of rows is itself one level.
        self._max_depth = max_depth - (rows == "array")
        self._nodes, self._names, self._column_nodes = _key_tree([path_of(column) for column in columns])
        self._buckets = np.zeros(4 << len(self._nodes).bit_length(), np.int32)
        scanner.fill_buckets(self._nodes, self._names, self._buckets)
        self._key_bytes = 6 * int(self._nodes[:, scanner.NAME_LENGTH].max())
        # Slow columns go last, so that they can skip the rows that other columns declined.
        self._order = sorted(range(len(columns)), key=lambda number: not is_compiled(columns[number].type))

    def scan(self, values: pa.BinaryArray) -> Scan:
        data, starts, ends = buffers_of(values)
        spans = np.empty((len(values), 2), np.int32)
        spans[:, 0], spans[:, 1] = starts, ends
        parents, doubtful = np.arange(len(values)), np.zeros(len(values), bool)
        if self._rows == "array":
            states, offsets, spans, _ = split(data, spans, of_rows=True)
            parents, doubtful = np.repeat(parents, np.diff(offsets)), states != scalars.VALID
        fields, invalid = self._locate(data, spans)
        doubtful[parents[invalid]] = True
        vectors: dict[int, Vector] = {}
        for number in self._order:
            column, cells = self._columns[number], fields[self._column_nodes[number]]
            if not is_compiled(column.type):
                cells[doubtful[parents]] = 0
            vector = vectors[number] = convert(column.type, data, cells, self._quoted_numbers)
            if len(vector.declined):
                doubtful[parents[vector.declined]] = True
            if not column.nullable and vector.array.null_count:
                doubtful[parents[vector.array.is_null().to_numpy(zero_copy_only=False)]] = True
        kept = ~doubtful[parents]
        dropped = len(kept) - np.count_nonzero(kept)
        present = {
            column.name
            for number, column in enumerate(self._columns)
            if vectors[number].array.null_count + dropped >= len(kept)
            and np.count_nonzero(fields[self._column_nodes[number], :, 1] * kept)
        }
        ordered = [vectors[number] for number in range(len(vectors))]
        return Scan(ordered, parents, set(doubtful.nonzero()[0].tolist()), present)

    def _locate(self, data: Data, objects: Spans) -> tuple[NDArray[np.int32], NDArray[np.bool_]]:
        """Return the spans of the fields by node and row, and a mask of the rows that failed the scan."""
        fields, invalid = np.zeros((len(self._nodes), len(objects), 2), np.int32), np.zeros(len(objects), np.uint8)
        key, stack = np.empty(self._key_bytes, np.uint8), np.empty((self._max_depth, 2), np.int64)
        scanner.scan_objects(data, objects, self._nodes, self._names, self._buckets, key, stack, fields, invalid)
        return fields, invalid.view(bool)


def _key_tree(paths: Sequence[tuple[str, ...]]) -> tuple[NDArray[np.int64], Data, list[int]]:
    """Return the scanner's node table, the names that it refers to, and the node of each path."""
    # Sorting puts every prefix directly before its descendants.
    prefixes: list[tuple[str, ...]] = [()]
    prefixes += sorted({path[:length] for path in paths for length in range(1, len(path) + 1)})
    numbers = {prefix: number for number, prefix in enumerate(prefixes)}
    nodes, names = [[-1, 0, 0, len(prefixes)]], bytearray()
    for number, prefix in enumerate(prefixes[1:], 1):
        name = prefix[-1].encode()
        nodes.append([numbers[prefix[:-1]], len(names), len(name), number + 1])
        names += name
        for length in range(1, len(prefix)):
            nodes[numbers[prefix[:length]]][scanner.SUBTREE_END] = number + 1
    return np.array(nodes, np.int64), np.frombuffer(bytes(names), np.uint8), [numbers[path] for path in paths]
