"""Compilation of an Avro schema into the tables that drive the scanner."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from ratchet.formats.avro.scanner import (
    ARRAY,
    BOOLEAN,
    BYTES,
    FAULTS,
    FIXED,
    MAP,
    NULL,
    NUMBER,
    RECORD,
    SLOT,
    STRING,
    UNION,
    scan_values,
)
from ratchet.formats.avro.schema import Node, Schema, has_usual_scale, type_name
from ratchet.formats.binary import InvalidSchema
from ratchet.formats.columnar.scan import ScanResult
from ratchet.values.moments import AFTER_LATEST, EARLIEST

_SIZES = {"float": 4, "double": 8}
_INT, _LONG = (-(2**31), 2**31 - 1), (-(2**63), 2**63 - 1)
_MICROS, _MILLIS = (EARLIEST, AFTER_LATEST - 1), (EARLIEST // 1000, (AFTER_LATEST - 1) // 1000)
_DAY = 86_400_000
RANGES = {
    ("int", "date"): (-719_162, 2_932_896),
    ("int", "time-millis"): (0, _DAY - 1),
    ("long", "time-micros"): (0, _DAY * 1000 - 1),
    ("long", "timestamp-millis"): _MILLIS,
    ("long", "timestamp-micros"): _MICROS,
    ("long", "local-timestamp-millis"): _MILLIS,
    ("long", "local-timestamp-micros"): _MICROS,
}
"""Valid ranges of the logical types that fastavro converts: the years 1 to 9999, or one day for times."""


@dataclass(frozen=True)
class Leaf:
    """A scalar field that occurs at most once per value, with its scanner slot, Avro type and schema node."""

    slot: int
    kind: str
    node: Node

    @property
    def logical(self) -> str | None:
        return self.node.get("logicalType") if isinstance(self.node, dict) else None


def _check(node: dict[str, Any]) -> None:
    """Reject what fastavro's parser lets through. A negative size would make the scanner read outside its buffer."""
    if node["type"] == "fixed" and not (type(node["size"]) is int and 0 <= node["size"] <= _INT[1]):
        raise InvalidSchema(f"the size of {type_name(node)} is not an integer from 0 to {_INT[1]:,}")
    if node["type"] == "enum" and not isinstance(node["symbols"], list):
        raise InvalidSchema(f"the symbols of {type_name(node)} are not a list")
    if node["type"] in ("record", "error") and not all(isinstance(field["name"], str) for field in node["fields"]):
        raise InvalidSchema(f"a field name of {type_name(node)} is not a string")


class Program:
    """The scanner tables for one schema. Raises InvalidSchema."""

    def __init__(self, schema: Schema):
        self._schema = schema
        self._rows: list[list[int]] = []
        self._children: list[int] = []
        self._nodes: list[Node] = []
        self._placed: dict[str, int] = {}
        self._fields: dict[int, dict[str, int]] = {}
        """The nodes of each record's fields, by name."""
        self._add(schema.root)
        self._reached = Counter(self._children)
        # Count the top-level reference to the root, so that a recursive root has more than one.
        self._reached[0] += 1
        self._table = np.array(self._rows, np.int64)
        self._order = np.array(self._children, np.int64)
        self.leaves: list[Leaf] = []

    def leaf(self, path: Sequence[str]) -> Leaf | None:
        """Assign a scanner slot to the field at `path`, or return None if it cannot be vectorized.

        The field must be a scalar, or a union of one scalar and null, and occur at most once per value.
        """
        at = self._unwrap_nullable(0)
        for name in path:
            names = self._fields.get(at, {}) if at is not None else {}
            if at is None or name not in names:
                return None
            at = self._unwrap_nullable(names[name])
        if at is None or self._rows[at][0] in (NULL, RECORD, ARRAY, MAP):
            return None
        if self._table[at, SLOT] >= 0:
            return self.leaves[self._table[at, SLOT]]
        node = self._nodes[at]
        leaf = Leaf(len(self.leaves), node if isinstance(node, str) else node["type"], node)  # pyright: ignore
        if leaf.logical == "decimal" and isinstance(node, dict) and not has_usual_scale(node):
            return None
        self._table[at, SLOT] = leaf.slot
        self.leaves.append(leaf)
        return leaf

    def has(self, path: Sequence[str]) -> bool:
        """Return False only if the path is certainly missing. A path through a shared or union node may exist."""
        at = self._unwrap_nullable(0)
        for name in path:
            if at is None:
                return True
            names = self._fields.get(at, {})
            if name not in names:
                return False
            at = self._unwrap_nullable(names[name])
        return True

    def scan(self, data: NDArray[np.uint8], starts: NDArray[np.int64], ends: NDArray[np.int64]) -> ScanResult:
        """Scan each value `data[starts[i]:ends[i]]`."""
        result = ScanResult.of(len(self.leaves), starts, ends)
        scan_values(
            data, starts, ends, self._table, self._order, result.faults, result.values, result.lengths, result.present
        )
        return result

    def describe_fault(self, fault: NDArray[np.int64]) -> str:
        """Return the error text for one row of `faults`."""
        kind, node, at = fault.tolist()
        return f"{FAULTS[kind].format(type_name(self._nodes[node]))}, at byte {at}"

    def _unwrap_nullable(self, at: int) -> int | None:
        """Unwrap a nullable union. Returns None for other unions and for nodes referenced more than once."""
        if self._reached[at] > 1:
            return None
        if self._rows[at][0] != UNION:
            return at
        first, count = self._rows[at][1:3]
        branches = self._children[first : first + count]
        others = [branch for branch in branches if self._rows[branch][0] != NULL]
        return self._unwrap_nullable(others[0]) if len(others) == 1 else None

    def _add(self, node: Node) -> int:
        """Add a schema node to the table and return its row number."""
        if isinstance(node, str) and node in self._schema.named:
            if node in self._placed:
                return self._placed[node]
            node = self._schema.named[node]
        if isinstance(node, dict) and isinstance(node["type"], dict | list):
            return self._add(node["type"])
        number = len(self._rows)
        self._rows.append([NULL, 0, 0, *_LONG, -1])
        self._nodes.append(node)
        if isinstance(node, list):
            self._fill(number, UNION, [self._add(branch) for branch in node])
            return number
        declared: dict[str, Any] = {"type": node} if isinstance(node, str) else node
        kind = declared["type"]
        _check(declared)
        if "name" in declared:
            self._placed[declared["name"]] = number
        match kind:
            case "null":
                pass
            case "boolean":
                self._rows[number][0] = BOOLEAN
            case "int" | "long":
                usual = _INT if kind == "int" else _LONG
                self._range(number, *RANGES.get((kind, declared.get("logicalType", "")), usual))
            case "enum":
                self._range(number, 0, len(declared["symbols"]) - 1)
            case "bytes" | "string":
                self._rows[number][0] = BYTES if kind == "bytes" else STRING
            case "float" | "double" | "fixed":
                self._rows[number][0], self._rows[number][2] = FIXED, _SIZES.get(kind) or declared["size"]
            case "array" | "map":
                inner = self._add(declared["items" if kind == "array" else "values"])
                self._fill(number, ARRAY if kind == "array" else MAP, [inner])
            case "record" | "error":
                fields = [(field["name"], self._add(field["type"])) for field in declared["fields"]]
                self._fields[number] = dict(fields)
                self._fill(number, RECORD, [child for _, child in fields])
            case _:
                # Anything else refers to a named type, which the schema must have declared.
                return self._add_reference(number, kind)
        return number

    def _add_reference(self, number: int, kind: str) -> int:
        """Resolve a named type written in the long form, such as {"type": "com.x.Order"}."""
        del self._rows[number:], self._nodes[number:]
        return self._add(kind)

    def _range(self, number: int, low: int, high: int) -> None:
        self._rows[number][0], self._rows[number][3], self._rows[number][4] = NUMBER, low, high

    def _fill(self, number: int, kind: int, children: list[int]) -> None:
        self._rows[number][:3] = [kind, len(self._children), len(children)]
        self._children += children
