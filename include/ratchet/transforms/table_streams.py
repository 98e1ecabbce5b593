"""Finds out how an Arrow transform treats unchanged values and truncations, by calling it with altered records."""

# pyarrow has no type annotations.
# pyright: reportUnknownMemberType=false, reportUnknownArgumentType=false, reportUnknownVariableType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeStubs=false, reportAttributeAccessIssue=false
# pyright: reportUntypedBaseClass=false

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import NoReturn

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.sinks import unchanged_rows
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.port import Sink
from ratchet.sinks.types import DELETED
from ratchet.spec.change_streams import operation_columns
from ratchet.spec.columns import Column
from ratchet.spec.pipeline import Pipeline
from ratchet.transforms import deletions
from ratchet.values import unchanged

_NAME = "ratchet.sealed"


class _Sealed(pa.ExtensionType):
    """A column that can be selected and filtered. Every kernel and conversion fails on it, `if_else` included."""

    def __init__(self, origin: str) -> None:
        self.origin = origin
        super().__init__(pa.list_(pa.timestamp("us", "no such zone")), _NAME)

    def __arrow_ext_serialize__(self) -> bytes:
        return self.origin.encode()

    @classmethod
    def __arrow_ext_deserialize__(cls, _: pa.DataType, serialized: bytes) -> _Sealed:
        return cls(serialized.decode())

    def to_pandas_dtype(self) -> NoReturn:
        raise TypeError("the column is sealed")


@dataclass(frozen=True)
class TableStreams:
    """`function` returns each sink's table for some records."""

    spec: Pipeline
    function: Callable[[pa.Table], Mapping[str, pa.Table]]

    def split(self, records: pa.Table) -> tuple[pa.Table, list[pa.Table]]:
        """Return the records to transform, and, with an `error`, those whose unchanged value would be read."""
        is_rejected, rejected = np.zeros(records.num_rows, bool), list[pa.Table]()
        for column, mask in unchanged_rows.find(records, self.spec.source.columns).items():
            if not self._only_passes_on(column, records.filter(mask)):
                rows = records.filter(mask & ~is_rejected)
                rejected.append(rows.append_column("error", pa.repeat(unchanged.reason(column), rows.num_rows)))
                is_rejected |= mask
        return records.filter(~is_rejected) if rejected else records, [rows for rows in rejected if rows.num_rows]

    def clearing_sinks(self, records: pa.Table) -> list[str]:
        """Return the sinks in which a deletion without values deletes its key. Only the schema of `records` is used."""
        deletion = _flagged(pa.table({field.name: pa.nulls(1, field.type) for field in records.schema}))
        return [sink.name for sink in sinks_of(self.spec) if sink.takes_deletions and self._deletes(sink, deletion)]

    def _deletes(self, sink: Sink, deletion: pa.Table) -> bool:
        with suppress(Exception):
            rows = self.function(_sealed(deletion, operation_columns(self.spec.source)))[sink.name]
            return _origin(rows, DELETED.name) == DELETED.name
        with suppress(Exception):
            return self.function(deletion)[sink.name][DELETED.name].to_pylist() == [True]
        return False

    def _only_passes_on(self, column: Column, records: pa.Table) -> bool:
        with suppress(Exception):
            outputs = self.function(_sealed(records, [column.name]))
            return all(self._may_fill(sink, column, outputs[sink.name], records) for sink in sinks_of(self.spec)[:-1])
        return False

    def _may_fill(self, sink: Sink, column: Column, rows: pa.Table, records: pa.Table) -> bool:
        names = [each.name for each in sink.needed if _origin(rows, each.name) == column.name]
        is_packed = any(_NAME in str(rows[each.name].type) for each in sink.needed if each.name not in names)
        if not (rows.num_rows and (names or is_packed)):
            return True
        if is_packed or not sink.takes_deletions or {*names} & {*sink.key_names}:
            return False
        keys = self.function(_sealed(records, [each.name for each in self.spec.source.key_columns]))[sink.name]
        origins = {name: origin for name in sink.key_names if (origin := _origin(keys, name))}
        # An archive ignores the changes that it drops, so its row need not be the previous version.
        is_archive = self.spec.source.deletes and self.function(_flagged(records))[sink.name].num_rows < rows.num_rows
        return deletions.identifies_row(self.spec, sink, origins) and not is_archive


def _origin(rows: pa.Table, name: str) -> str | None:
    kind = rows.schema.field(name).type
    return kind.origin if isinstance(kind, _Sealed) else None


def _flagged(records: pa.Table) -> pa.Table:
    flags = pc.fill_null(pa.nulls(records.num_rows, pa.bool_()), True)
    return records.set_column(records.schema.get_field_index(DELETED.name), DELETED.name, flags)


def _sealed(records: pa.Table, names: Iterable[str]) -> pa.Table:
    for name in names:
        kind = _Sealed(name)
        values = pa.ExtensionArray.from_storage(kind, pa.array([[0, 0]] * records.num_rows, kind.storage_type))
        records = records.set_column(records.schema.get_field_index(name), name, values)
    return records
