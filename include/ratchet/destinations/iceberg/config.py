"""The fields of `Iceberg` and their validation."""

from __future__ import annotations

import re
from abc import ABC
from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar, Literal

from pydantic import field_validator

from ratchet.destinations.lake import Lake
from ratchet.spec.columns import Column
from ratchet.spec.destination import ReachedBy
from ratchet.spec.types import Binary, Boolean, Date, Decimal, Integer, String, Timestamp, Type, Uuid

PARTITION = "_source_partition"
"""The name of `_partition` in the table, because Iceberg's readers reserve that name."""
RESERVED = frozenset(
    {"_partition", "_file", "_pos", "_deleted", "_spec_id", "_row_id", "_last_updated_sequence_number"}
    | {"_change_type", "_change_ordinal", "_commit_snapshot_id", PARTITION}
)
"""Reserved column names, in lower case."""
_TRANSFORM = re.compile(r"(?:(\w+)\(\s*(?:(\d+)\s*,\s*)?(\w+)\s*\)|(\w+))")
_KINDS: dict[str, tuple[type, ...]] = {
    "identity": (Boolean, Date, Decimal, Integer, String, Timestamp, Uuid),
    "year": (Date, Timestamp),
    "month": (Date, Timestamp),
    "day": (Date, Timestamp),
    "hour": (Timestamp,),
    "bucket": (Binary, Date, Decimal, Integer, String, Timestamp, Uuid),
    "truncate": (Binary, Decimal, Integer, String),
}
_SIZED = ("bucket", "truncate")


@dataclass(frozen=True)
class Part:
    """A partition field: a column and an Iceberg transform."""

    transform: str
    column: str
    size: int | None = None

    @property
    def name(self) -> str:
        """The field's name, following Spark's convention."""
        ending = {"identity": "", "truncate": "_trunc"}.get(self.transform, f"_{self.transform}")
        return self.column + ending

    def fits(self, kind: Type) -> bool:
        return isinstance(kind, _KINDS[self.transform])


def parse_partition(expression: str) -> Part:
    """Parse `day(at)`, `bucket(16, customer_id)` or `customer_id`. Raises ValueError for other forms."""
    parsed = _TRANSFORM.fullmatch(expression.strip())
    if parsed is not None:
        transform, size, column, bare = parsed.groups()
        if bare:
            return Part("identity", bare)
        is_sized = transform in _SIZED
        if transform in _KINDS and transform != "identity" and is_sized == bool(size) and size != "0":
            return Part(transform, column, int(size) if size else None)
    raise ValueError(
        f"{expression!r} is not a valid partition expression. Use a column name, a year, month, day or hour transform "
        "such as 'day(at)', 'bucket(16, customer_id)' or 'truncate(10, name)'"
    )


class IcebergConfig(Lake, ABC, frozen=True):
    """The settings of `Iceberg`, without any dependency on its client."""

    can_revise: ClassVar[bool] = True
    AFTER_UPKEEP: ClassVar[str] = "Then run remove_orphan_files, which deletes the files of expired snapshots"
    ratchet_extra: ClassVar[str | None] = "iceberg"
    kind: Literal["iceberg"] = "iceberg"
    catalog: str
    """The ID of the `iceberg` connection to the catalog."""
    partition_by: tuple[str, ...] = ()
    """The partitioning of a new table: columns, or Iceberg transforms such as `day(at)` and `bucket(16, customer_id)`.
    """

    @field_validator("name")
    @classmethod
    def _is_table(cls, name: str) -> str:
        if not re.fullmatch(r"[\w-]+(\.[\w-]+)+", name):
            raise ValueError(f"{name!r} is not a qualified table name. Include the namespace, as in sales.orders")
        return name

    @field_validator("catalog")
    @classmethod
    def _check_connection_id(cls, catalog: str) -> str:
        if not catalog:
            raise ValueError("the catalog's Airflow connection ID is required")
        return catalog

    @field_validator("partition_by", mode="before")
    @classmethod
    def _accept_one_column(cls, value: object) -> object:
        return (value,) if isinstance(value, str) else value

    @field_validator("partition_by")
    @classmethod
    def _check_partitions(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        for expression in value:
            parse_partition(expression)
        return value

    @property
    def reached_by(self) -> ReachedBy:
        return "iceberg"

    @property
    def connection(self) -> str:
        return self.catalog

    @property
    def address(self) -> str:
        return f"{self.catalog}:{self.name}"

    @property
    def parts(self) -> tuple[Part, ...]:
        return tuple(map(parse_partition, self.partition_by))

    def misfit_as_into(self) -> None:
        return None

    def misfit(self, fields: Sequence[Column], key: Sequence[Column]) -> str | None:
        known = {column.name: column for column in fields}
        by_folded_name: dict[str, str] = {}
        for name in known:
            if name.casefold() in RESERVED:
                return f"{self.address}: column name {name} is reserved by Iceberg readers. Rename the column"
            if by_folded_name.setdefault(name.casefold(), name) != name:
                return (
                    f"{self.address}: {by_folded_name[name.casefold()]} and {name} differ only in case, so readers "
                    "cannot distinguish them"
                )
        for part in self.parts:
            if part.column not in known:
                return f"{self.address}: partition_by {part.column!r} is not one of columns: {', '.join(known)}"
            kind = known[part.column].type
            if not part.fits(kind):
                return (
                    f"{self.address}: partition_by {part.column!r}: Iceberg does not support the {part.transform} "
                    f"transform for type {kind}"
                )
            if part.transform != "identity" and part.name.casefold() in by_folded_name:
                return (
                    f"{self.address}: partition_by {part.column!r}: Iceberg names the {part.transform} partition field "
                    f"{part.name}, which conflicts with a column. Rename that column"
                )
        columns = [part.column for part in self.parts]
        return f"{self.address}: partition_by names a column twice" if len(set(columns)) != len(columns) else None
