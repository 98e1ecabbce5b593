"""Selects the rows to delete from an Iceberg table: by transaction, by key, or all."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from functools import cached_property, reduce
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.expressions import (
    AlwaysFalse,
    AlwaysTrue,
    And,
    BooleanExpression,
    EqualTo,
    GreaterThanOrEqual,
    LessThanOrEqual,
    NotNull,
)

from ratchet.sinks.types import TXID

_ROW = "_ratchet_row"


class Deletion(ABC):
    """A set of rows to delete."""

    names: tuple[str, ...]
    """The table columns that identify the rows."""
    filter_is_exact: bool
    """Whether every row that matches the filter is deleted."""

    @property
    @abstractmethod
    def filter(self) -> BooleanExpression:
        """An expression that matches at least these rows, used to skip files."""

    @abstractmethod
    def matching(self, columns: Sequence[pa.Array]) -> pa.Array:
        """Return a mask of the rows to delete, given the columns in `names`."""


class TransactionDeletion(Deletion):
    """The rows of a transaction, or of all transactions."""

    names = (TXID.name,)
    filter_is_exact = True

    def __init__(self, txid: int | None):
        self._txid = txid

    @property
    def filter(self) -> BooleanExpression:
        # pyiceberg's constructors have other signatures than their models declare.
        if self._txid is None:
            return NotNull(TXID.name)  # pyright: ignore[reportCallIssue]
        return EqualTo(TXID.name, self._txid)  # pyright: ignore[reportCallIssue]

    def matching(self, columns: Sequence[pa.Array]) -> pa.Array:
        (txids,) = columns
        return pc.is_valid(txids) if self._txid is None else pc.fill_null(pc.equal(txids, self._txid), False)


class KeyDeletion(Deletion):
    """The rows of changed keys. The keys are collected in memory, as Arrow batches, while rows are written."""

    filter_is_exact = False

    def __init__(self, names: Sequence[str]):
        self.names = tuple(names)
        self._batches: list[pa.RecordBatch] = []

    def collect_keys(self, batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Record the key of every row, and yield the rows that are not deletions."""
        for batch in batches:
            self._batches.append(batch.select(list(self.names)))
            yield batch.filter(pc.is_valid(batch.column(TXID.name)))

    @cached_property
    def keys(self) -> pa.Table:
        """All keys, once all rows are written."""
        return pa.Table.from_batches(self._batches)

    @property
    def filter(self) -> BooleanExpression:
        if not self._batches:
            return AlwaysFalse()
        return reduce(And, map(self._between, self.names), AlwaysTrue())

    def _between(self, name: str) -> BooleanExpression:
        keys = self.keys.column(name)
        if pa.types.is_boolean(keys.type) or pa.types.is_binary(keys.type):
            return AlwaysTrue()
        ends: dict[str, Any] = pc.min_max(keys).as_py()
        least = GreaterThanOrEqual(name, ends["min"])  # pyright: ignore[reportCallIssue]
        return And(least, LessThanOrEqual(name, ends["max"]))  # pyright: ignore[reportCallIssue]

    def matching(self, columns: Sequence[pa.Array]) -> pa.Array:
        # Files written before a column was widened have the narrower type.
        types = [self.keys.schema.field(name).type for name in self.names]
        cells = [cell.cast(kind) for cell, kind in zip(columns, types, strict=True)]
        rows = pa.array(np.arange(len(cells[0])))
        table = pa.table([*cells, rows], names=[*self.names, _ROW])
        matches = table.join(self.keys, keys=list(self.names), join_type="left semi").column(_ROW)
        mask = np.zeros(len(rows), dtype=bool)
        mask[matches.to_numpy()] = True
        return pa.array(mask)
