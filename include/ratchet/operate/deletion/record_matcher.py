"""Decodes one topic's kept records, and compares them with the conditions of an erasure."""

# PyArrow has no type annotations.
# pyright: reportUnknownMemberType=false, reportUnknownParameterType=false, reportUnknownLambdaType=false
# pyright: reportUnknownArgumentType=false, reportUnknownVariableType=false

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache

import numpy as np
import pyarrow as pa  # pyright: ignore[reportMissingTypeStubs]
import pyarrow.compute as pc

from ratchet.errors import SettingsError
from ratchet.formats.cloudevents import CloudEvents
from ratchet.formats.columnar.arrays import Rows
from ratchet.formats.envelope import Envelope
from ratchet.formats.raw import Bytes
from ratchet.ledger.baseline import Routes, route_of
from ratchet.operate.deletion.record_conditions import Conditions
from ratchet.spec.columns import parse_columns
from ratchet.spec.source import DeclaredFormat, Topic
from ratchet.spec.stored_formats import from_json
from ratchet.spec.types import STRING
from ratchet.values.endpoint import Endpoint

_READ_BY_NAME = frozenset({"avro", "cloudevents", "debezium", "json", "kafka_connect", "messagepack", "protobuf"})
"""The formats in which omitting a column does not change the others."""


@dataclass(frozen=True)
class Verdicts:
    """Masks with one element for each record."""

    matches: Rows
    """The record has a row that meets the conditions."""
    others: Rows
    """It has a row that does not."""
    deletions: Rows
    """It is a tombstone, or has only deletions."""
    decoded: Rows


class Matcher:
    """Tries several declarations until one gives a record values for the conditions' fields.

    The spec's declaration comes first, then those of `earlier` code versions, which may read a renamed field. Each is
    also tried without its other columns, so that a dead letter with an unrelated error still matches.
    """

    def __init__(
        self,
        topic: str,
        source: Topic,
        conditions: Conditions,
        earlier: Sequence[Routes],
        endpoints: Mapping[str, Endpoint],
    ):
        self._topic, self._endpoints = topic, endpoints
        self._readings: list[tuple[Topic, Mapping[str, pa.Scalar]]] = []
        names = {path.partition(".")[0] for path in conditions.fields}
        for declared in (source, *self._recorded(source, earlier)):
            # The value may not fit an earlier type of its column.
            with suppress(SettingsError):
                if (values := conditions.values_in(declared)) is not None:
                    self._readings += [(declared, values), (_restricted(declared, names), values)]
        self._envelope = cache(self._new_envelope)

    def compare(self, chunk: pa.RecordBatch) -> Verdicts:
        """Compare records of one partition, in offset order."""
        offsets, is_tombstone = chunk.column("_offset").to_numpy(), mask_of(chunk.column("_value").is_null())
        matches, others, decoded, has_values, deletes, inserts = np.zeros((6, len(chunk)), bool)
        for number, (_, values) in enumerate(self._readings):
            if has_values.all():
                break
            for opened in self._envelope(number).open_in_pieces(chunk.filter(pa.array(~has_values))):
                rows, parents = opened.rows, offsets.searchsorted(opened.rows.column("_offset").to_numpy())
                is_equal, is_present = np.ones((2, len(rows)), bool)
                for path, value in values.items():
                    cells = _cells(rows, path)
                    is_equal &= mask_of(pc.equal(cells, value))
                    is_present &= mask_of(cells.is_valid())
                others[parents] = False
                matches[parents[is_equal]] = others[parents[~is_equal]] = has_values[parents[is_present]] = True
                decoded[parents] = decoded[offsets.searchsorted(opened.empty.column("_offset").to_numpy())] = True
                if "_deleted" in rows.schema.names:
                    is_deleted = mask_of(rows.column("_deleted"))
                    deletes[parents[is_deleted]] = inserts[parents[~is_deleted]] = True
        return Verdicts(matches, others, is_tombstone | (deletes & ~inserts), decoded | is_tombstone)

    def _new_envelope(self, number: int) -> Envelope:
        return Envelope(
            self._readings[number][0],
            private=True,
            endpoints=self._endpoints,
            topics_of=lambda partitions: pa.array([self._topic] * len(partitions), pa.string()),
            was_committed=True,
            repeat_value=False,
        )

    def _recorded(self, source: Topic, versions: Sequence[Routes]) -> Iterator[Topic]:
        seen = [(source.value, source.key)]
        for route in filter(None, (route_of(routes, self._topic) for routes in versions)):
            with suppress(LookupError):
                formats = {part: from_json(route[part], getattr(source, part)) for part in ("value", "key")}
                earlier = source.model_copy(update=formats)
                if (earlier.value, earlier.key) not in seen and set(earlier.connections) <= set(self._endpoints):
                    seen.append((earlier.value, earlier.key))
                    yield earlier


def mask_of(values: pa.Array) -> Rows:
    """Convert booleans to NumPy, with false for null."""
    return pc.fill_null(values, False).to_numpy(zero_copy_only=False)


def _cells(rows: pa.RecordBatch, path: str) -> pa.Array:
    name, *members = path.split(".")
    return pc.struct_field(rows.column(name), members) if members else rows.column(name)


def _restricted(source: Topic, names: Collection[str]) -> Topic:
    """Return a declaration that fails on as little as possible besides the named columns."""
    key = source.key if any(column.name in names for column in source.key_columns) else None
    key = _with_columns(key, names) if isinstance(key, DeclaredFormat) else key
    if any(column.name in names for column in source.value.written):
        value = _with_columns(source.value, names)
    else:
        parts = [str(column) for column in source.value.fields if column.name in names]
        value = Bytes(", ".join(["ratchet_payload binary", *parts]))
    return source.model_copy(update={"value": value, "key": key, "tombstones": "delete"})


def _with_columns(declared: DeclaredFormat, names: Collection[str]) -> DeclaredFormat:
    columns = parse_columns(declared.columns) if declared.columns else ()
    if declared.kind == "csv":
        columns = [each if each.name in names else replace(each, type=STRING, nullable=True) for each in columns]
    elif declared.kind in _READ_BY_NAME:
        columns = [each for each in columns if each.name in names] or columns
    changes: dict[str, object] = {"columns": ", ".join(map(str, columns))}
    if isinstance(declared, CloudEvents) and declared.data:
        is_needed = any(column.name in names for column in declared.data.fields)
        changes["data"] = _with_columns(declared.data, names) if is_needed else None
    return declared.model_copy(update=changes)
