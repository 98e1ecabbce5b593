"""The scalar fields that a topic declares, down to the members of nested types."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.formats.columnar.arrays import Rows
from ratchet.formats.connect import KafkaConnect
from ratchet.formats.debezium import Debezium
from ratchet.spec.columns import Column
from ratchet.spec.locations import locations_of
from ratchet.spec.source import Location, Topic
from ratchet.spec.stored_formats import Declared
from ratchet.spec.types import Array, Decimal, Floating, Integer, Map, Struct, Type


@dataclass(frozen=True)
class Field:
    """A scalar column, or a scalar within a nested one. `paths` are its possible locations in a record."""

    declared: Declared
    column: Column
    members: tuple[str, ...]
    type: Type
    paths: frozenset[Location]
    scale: int | None = None
    """The scale at which Kafka Connect's unscaled integers are read if a record has no schema."""

    @property
    def name(self) -> str:
        return ".".join((self.column.name, *self.members))

    @property
    def is_number(self) -> bool:
        return isinstance(self.type, Integer | Decimal | Floating)

    @property
    def is_positional(self) -> bool:
        return any(isinstance(step, int) for path in self.paths for step in path)

    def resembles(self, other: Field) -> bool:
        """Whether the types are similar enough for one field to be the other under a new name."""
        return type(self.type) is type(other.type) or (self.is_number and other.is_number)

    def is_read_by(self, others: Sequence[Field]) -> bool:
        prefixes = {path for other in others for path in other.paths}
        return all(any(path[:end] in prefixes for end in range(1, len(path) + 1)) for path in self.paths)

    def overlaps(self, other: Field) -> bool:
        """Whether a location of one field is, or lies within, a location of the other."""
        return any(mine[: len(theirs)] == theirs[: len(mine)] for mine in self.paths for theirs in other.paths)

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


def fields_of(topic: Topic) -> dict[str, Field]:
    fields: dict[str, Field] = {}
    for declared, columns in ((topic.value, topic.value.fields), (topic.key, topic.key_columns)):
        for column in columns:
            for field in _scalars(Field(declared, column, (), column.type, frozenset(locations_of(topic, column)))):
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
