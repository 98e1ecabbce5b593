"""Carries each record's metadata through a DataFrame transform that does not select it.

Spark keeps the keys of an outer join as hidden columns, which survive projections, joins and generators. The records
are therefore joined to an empty table, and the optimizer removes that join. Hidden columns do not survive `alias`,
`union`, views and Python functions, so `HANDLERS` take the place of those methods.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any
from uuid import uuid4

import pyarrow as pa
from pyspark.sql import Column, DataFrame, SparkSession
from pyspark.sql import functions as F
from pyspark.sql.types import IntegerType, StringType, StructField, StructType

from ratchet.spark.failure import is_of_the_engine, is_sparks
from ratchet.spark.plans.operations import MATCH
from ratchet.spark.plans.tree import HIDDEN
from ratchet.spark.tasks import is_connect
from ratchet.spark.udfs.positions import ADDED
from ratchet.spec.metadata import METADATA
from ratchet.spec.source import Topic
from ratchet.transforms.multiplied import ROW

PATH = "_path"
"""Two numbers for each join and union that a row has passed. At a join, they identify the two rows that it paired."""
_POSITION = ("_partition", "_offset", "_n")
_SHOWN = f"{HIDDEN}_shown"
Method = Callable[..., DataFrame]


@dataclass
class Carrier:
    """One call of a transform, which sees the `named` metadata. `follows` adds `PATH`, and enables all handlers."""

    spark: SparkSession
    source: Topic
    named: frozenset[str]
    follows: bool = False
    has_views: bool = False
    has_lost_record: bool = False
    """Whether some rows have regained their position without `_record`."""

    @cached_property
    def names(self) -> list[str]:
        return [
            *_POSITION,
            "_record",
            *(["_deleted"] if self.source.deletes else []),
            *([PATH] if self.follows else []),
        ]

    def given(self, records: DataFrame) -> DataFrame:
        """Return the records as the transform gets them."""
        unnamed = METADATA - self.named - {"_deleted"}
        values = {name: _no_path() if name == PATH else F.col(name) for name in self.names}
        return self._hide(records, values, sorted(unnamed))

    def handle(self, handler: Method, method: Method, *args: Any, **named: Any) -> Any:
        if handler in _FOLLOWING and not self.follows:
            return method(*args, **named)
        bound = inspect.signature(method).bind(*args, **named)
        bound.apply_defaults()
        return handler(self, method, *bound.args)

    def pinned(self, frame: DataFrame) -> DataFrame:
        """Bind a result to this call's views, whose names Spark Connect would resolve after a probe reuses them."""
        if not (self.has_views and is_connect(frame.sparkSession)):
            return frame
        frame.createOrReplaceTempView(name := f"{HIDDEN}_{uuid4().hex}")
        return frame.sparkSession.table(name)

    def view(self, method: Method, frame: DataFrame, name: str) -> Any:
        """Each call replaces the views of the one before."""
        self.has_views, frame = True, self.with_position(frame)
        return frame.createOrReplaceTempView(name) if method.__name__ == "createTempView" else method(frame, name)

    def with_position(self, frame: DataFrame) -> DataFrame:
        """Add the position for an operation that loses hidden columns. `without_position` takes it back."""
        names = [name for name in _POSITION if name not in frame.columns]
        is_needed = names and (names != ["_n"] or self.source.value.may_give_several_rows)
        if not is_needed or self._shown(frame) is None:
            return frame
        return reveal(frame, names, metadata={ADDED: True}) or frame

    def without_position(self, frame: DataFrame) -> DataFrame:
        """Hide the columns that `with_position` has added."""
        added = [field.name for field in frame.schema if ADDED in field.metadata]
        defaults = {"_n": F.lit(0), "_record": F.lit(None), PATH: _no_path()}
        columns = {name: F.col(name) for name in (*_POSITION, "_deleted") if frame.columns.count(name) == 1}
        if not added or not {*defaults, *columns} >= {*self.names}:
            return frame
        self.has_lost_record = True
        values = ((defaults | columns)[name].alias(f"{_SHOWN}{name}", metadata={"": ""}) for name in self.names)
        return self._hidden_again(frame.select("*", *values).drop(*({*added} - self.named)))

    def positioned(self, method: Method, frame: DataFrame, *arguments: Any) -> DataFrame:
        return self.without_position(method(self.with_position(frame), *arguments))

    def mapped(self, method: Method, frame: DataFrame, function: Any, schema: Any, *options: Any) -> DataFrame:
        # Without the aliases, Spark 4.0 would search the function's result for the earlier hidden columns.
        if (rows := self.with_position(frame)) is frame:
            return method(frame, function, schema, *options).alias(HIDDEN)
        rows = rows.select("*", F.monotonically_increasing_id().alias(ROW, metadata={ADDED: True}))
        declared: Any = StructType.fromDDL(schema) if isinstance(schema, str) else schema
        added = [field for field in rows.schema if field.name not in (*frame.columns, *declared.names)]
        fields = [*declared, *(StructField(field.name, field.dataType, True, field.metadata) for field in added)]
        return self.without_position(method(rows, function, StructType(fields), *options).alias(HIDDEN))

    def compared(self, method: Method, *frames: DataFrame) -> DataFrame:
        """Compare records with their position, so that `orders.subtract(valid)` stays within each."""
        positioned = [*map(self.with_position, frames)]
        is_unchanged = any(new is old for new, old in zip(positioned, frames, strict=True))
        return method(*frames) if is_unchanged else self.without_position(method(*positioned))

    def _hide(self, frame: DataFrame, values: Mapping[str, Column], dropped: Sequence[str] = ()) -> DataFrame:
        hidden = {f"{HIDDEN}{name}": value for name, value in values.items()}
        empty = self._empty.select(*(F.lit(None).alias(name) for name in hidden))
        frame = frame.select("*", *(value.alias(name) for name, value in hidden.items()))
        # A filter could still resolve a column that was dropped after the join.
        return (frame.drop(*dropped) if dropped else frame).join(empty, [*hidden], "full").drop(*hidden)

    @cached_property
    def _empty(self) -> DataFrame:
        """A local relation, which Spark knows to be empty before it moves filters."""
        rows = [] if is_connect(self.spark) else pa.table({"id": [0]}).slice(0, 0)
        return self.spark.createDataFrame(rows, StructType().add("id", IntegerType()))

    def _shown(self, frame: DataFrame) -> DataFrame | None:
        """Return the frame with its hidden columns as ordinary ones, or None if it is not made of records."""
        shown = reveal(frame, self.names, _SHOWN)
        return None if shown is None or shown.schema[f"{_SHOWN}_offset"].dataType == StringType() else shown

    def _hidden_again(self, frame: DataFrame, *path: Column) -> DataFrame:
        values = {name: F.col(f"{_SHOWN}{name}") for name in self.names}
        if path:
            values[PATH] = F.concat(values[PATH], F.array(*path))
        return self._hide(frame, values, [f"{_SHOWN}{name}" for name in values])

    def alias(self, method: Method, frame: DataFrame, name: str) -> DataFrame:
        shown = self._shown(frame)
        return method(frame, name) if shown is None else self._hidden_again(method(shown, name))

    def join(self, method: Method, left: DataFrame, right: DataFrame, on: Any, how: str | None) -> DataFrame:
        sides = [] if "semi" in str(how).lower() or "anti" in str(how).lower() else [*map(self._shown, (left, right))]
        if sum(side is not None for side in sides) != 1:
            return method(left, right, on, how)
        row = f"{HIDDEN}_row"
        marked = (
            (frame if side is None else side).select("*", F.monotonically_increasing_id().alias(name))
            for frame, side in zip((left, right), sides, strict=True)
            for name in [MATCH if side is None else row]
        )
        return self._hidden_again(method(*marked, on, how), F.col(row), F.col(MATCH)).drop(row, MATCH)

    def union(self, method: Method, *arguments: Any) -> DataFrame:
        frames, options = arguments[:2], arguments[2:]
        sides = [*map(self._shown, frames)]
        if all(side is None for side in sides):
            return method(*arguments)
        nulls, path = [F.lit(None).alias(f"{_SHOWN}{name}") for name in self.names], f"{_SHOWN}{PATH}"
        branches = (
            frame.select("*", *nulls)
            if side is None
            else side.withColumn(path, F.concat(F.array(F.lit(number), F.lit(0)).cast("array<bigint>"), path))
            for number, (frame, side) in enumerate(zip(frames, sides, strict=True))
        )
        return self._hidden_again(method(*branches, *options))

    def unpivot(self, method: Method, frame: DataFrame, ids: Any, *arguments: Any) -> DataFrame:
        if (shown := self._shown(frame)) is None:
            return method(frame, ids, *arguments)
        ids = [*(ids if isinstance(ids, list | tuple) else [ids]), *(f"{_SHOWN}{name}" for name in self.names)]
        return self._hidden_again(method(shown, ids, *arguments))

    def without_metadata(self, method: Method, frame: DataFrame, *arguments: Any) -> DataFrame:
        """By default `dropna` would drop each record without a key or headers, and `replace` would alter positions."""
        *options, subset = arguments
        if subset is None and not METADATA.isdisjoint(frame.columns):
            subset = [f"`{name.replace('`', '``')}`" for name in frame.columns if name not in METADATA]
        return method(frame, *options, subset)

    def distinct(self, method: Method, frame: DataFrame, *arguments: Any) -> DataFrame:
        """Distinct keys are reference data, so a value of another type covers their hidden offset."""
        result = method(frame, *arguments)
        return result if "_offset" in frame.columns else self._hide(result, {"_offset": F.lit("")})


def reveal(
    frame: DataFrame, names: Iterable[str], prefix: str = "", metadata: dict[str, Any] | None = None
) -> DataFrame | None:
    """Add hidden columns to a frame, or return None if it has lost them."""
    # A copy would otherwise inherit the mark of a hidden column.
    metadata = metadata or {"": ""}
    columns = (frame.metadataColumn(f"{HIDDEN}{name}").alias(f"{prefix}{name}", metadata=metadata) for name in names)
    try:
        # With `drop`, a Connect server resolves the columns now. After a self-join it would use their outdated ids.
        result = frame.select("*", *columns).drop(HIDDEN)
        return result if result.columns else None
    except Exception as error:
        # After a cogroup, Spark 4.0 searches for the columns until it gives up, which is no AnalysisException.
        if not is_sparks(error) or is_of_the_engine(error):
            raise
        return None


def _no_path() -> Column:
    return F.array().cast("array<bigint>")


def _cross_join(carrier: Carrier, method: Method, left: DataFrame, right: DataFrame) -> DataFrame:
    return carrier.join(lambda a, b, *_: method(a, b), left, right, None, None)


_FOLLOWING = (Carrier.alias, Carrier.join, _cross_join, Carrier.unpivot, Carrier.union)
HANDLERS: dict[str, Method] = {
    "alias": Carrier.alias,
    "join": Carrier.join,
    "crossJoin": _cross_join,
    **dict.fromkeys(("unpivot", "melt"), Carrier.unpivot),
    **dict.fromkeys(("union", "unionByName"), Carrier.union),
    **dict.fromkeys(("dropna", "replace"), Carrier.without_metadata),
    **dict.fromkeys(("createTempView", "createOrReplaceTempView", "createOrReplaceGlobalTempView"), Carrier.view),
    **dict.fromkeys(("distinct", "dropDuplicates", "drop_duplicates"), Carrier.distinct),
    **dict.fromkeys(("mapInPandas", "mapInArrow"), Carrier.mapped),
    **dict.fromkeys(("checkpoint", "localCheckpoint"), Carrier.positioned),
    **dict.fromkeys(("subtract", "exceptAll", "intersect", "intersectAll"), Carrier.compared),
}
