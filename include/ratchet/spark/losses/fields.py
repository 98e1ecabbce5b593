"""Pairs the fields of two declarations of a topic, down to the members of nested types."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.formats.columnar.arrays import Rows
from ratchet.formats.connect import KafkaConnect
from ratchet.formats.debezium import Debezium
from ratchet.spec.columns import Column, FieldPath
from ratchet.spec.source import Topic
from ratchet.spec.stored_formats import Declared
from ratchet.spec.types import Array, Decimal, Floating, Integer, Map, Struct, Type


@dataclass(frozen=True)
class Field:
    """A scalar column, or a scalar within a nested one. `paths` are its possible locations in a record."""

    declared: Declared
    column: Column
    members: tuple[str, ...]
    type: Type
    paths: frozenset[tuple[str, ...]]
    scale: int | None = None
    """The scale at which Kafka Connect's unscaled integers are read if a record has no schema."""

    @property
    def name(self) -> str:
        return ".".join((self.column.name, *self.members))

    @property
    def is_number(self) -> bool:
        return isinstance(self.type, Integer | Decimal | Floating)

    def resembles(self, other: Field) -> bool:
        """Whether the types are similar enough for one field to be the other under a new name."""
        return type(self.type) is type(other.type) or (self.is_number and other.is_number)

    def is_read_by(self, others: Sequence[Field]) -> bool:
        prefixes = {path for other in others for path in other.paths}
        return all(any(path[:end] in prefixes for end in range(1, len(path) + 1)) for path in self.paths)

    def values(self, rows: pa.RecordBatch) -> tuple[pa.Array, Rows]:
        """Return the values that are not null, and the row number of each."""
        array, numbers, members = rows.column(self.column.name), np.arange(rows.num_rows), iter(self.members)
        while True:
            array, numbers = array.drop_null(), numbers[array.is_valid().to_numpy(zero_copy_only=False)]
            if pa.types.is_struct(array.type):
                array = pc.struct_field(array, [next(members)])
            elif pa.types.is_nested(array.type):
                offsets = array.offsets.to_numpy()
                elements = array.items if pa.types.is_map(array.type) else array.values
                array, numbers = elements[offsets[0] : offsets[-1]], np.repeat(numbers, np.diff(offsets))
            else:
                return array, numbers

    def counts(self, rows: pa.RecordBatch) -> Rows:
        """Count the values in each row."""
        return np.bincount(self.values(rows)[1], minlength=rows.num_rows)


@dataclass(frozen=True)
class Usage:
    """The columns that a topic's sinks take from the source or the transform."""

    stored: Collection[str]
    """Those that were stored before."""
    refilled: Collection[str]
    """Those that replace stored values in the replay."""
    added: Collection[str]
    """Those that have no stored values."""
    has_transform: bool

    def may_replace(self, removed: Field, added: Field) -> bool:
        """Whether a null in an added field could take the place of a value that was stored from a removed one."""
        if added.column.name in (removed.column.name, *self.refilled):
            return True
        if self.has_transform:
            return removed.resembles(added) or added.column.name not in self.added
        # A null in a required column rejects the whole record.
        return removed.resembles(added) and (removed.column.name in self.stored or not added.column.nullable)


class Changes:
    """The pairs of an earlier and a current field, by the way in which a value could be lost.

    - `moved`: the current field may replace the earlier one, but does not read all of its locations. Unless a sink's
      `renames` show which added column replaces a removed one, each is paired with each that it may replace.
    - `kept`: both read the same location.
    - `rescaled`: they assume different scales.
    """

    def __init__(self, earlier: Topic, current: Topic, renames: Mapping[str, str], usage: Usage):
        before, after = fields_of(earlier), fields_of(current)
        added = [field for name, field in after.items() if name not in before]
        self.moved: list[tuple[Field, Field]] = []
        self.kept: list[tuple[Field, Field]] = []
        for name, old in before.items():
            renamed = after.get(".".join((renames.get(old.column.name, ""), *old.members)))
            # A transform can fill the renamed column from any field that is still declared.
            if renamed and not (usage.has_transform and old.is_read_by([*after.values()])):
                (self.kept if old.is_read_by([renamed]) else self.moved).append((old, renamed))
            elif name in after:
                (self.kept if old.is_read_by([after[name]]) else self.moved).append((old, after[name]))
            elif old.is_read_by([*after.values()]):
                self.kept += [(old, new) for new in added if old.paths & new.paths]
            else:
                successors = [new for new in added if usage.may_replace(old, new)]
                self.moved += [(old, new) for new in sorted(successors, key=lambda new: new.type != old.type)]
        self.rescaled = [
            (old, new)
            for old, new in (*self.kept, *self.moved)
            if old.paths & new.paths and None not in (old.scale, new.scale) and old.scale != new.scale
        ]


def fields_of(topic: Topic) -> dict[str, Field]:
    fields: dict[str, Field] = {}
    for part, declared, columns in (("value", topic.value, topic.value.fields), ("key", topic.key, topic.key_columns)):
        for column in columns:
            paths = ((part, *each.names) if isinstance(each, FieldPath) else (str(each),) for each in column.sources)
            for field in _scalars(Field(declared, column, (), column.type, frozenset(paths))):
                if isinstance(declared, Debezium | KafkaConnect) and declared.decimals == "precise":
                    default = field.type.scale if isinstance(field.type, Decimal) else None
                    field = replace(field, scale=declared.scales.get(column.name, default))
                fields[field.name] = field
    return {name: field for name, field in fields.items() if name not in topic.value.documents}


def _scalars(field: Field) -> Iterator[Field]:
    match field.type:
        case Struct(members):
            for member in members:
                paths = frozenset((*path, member.name) for path in field.paths)
                yield from _scalars(
                    replace(field, members=(*field.members, member.name), type=member.type, paths=paths)
                )
        case Array(element) | Map(element):
            yield from _scalars(replace(field, type=element))
        case _:
            yield field
