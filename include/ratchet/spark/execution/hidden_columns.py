"""Carries each record's metadata through a DataFrame transform that does not select it.

Spark keeps the keys of an outer join as hidden columns, which survive projections, joins and generators. The records
are therefore joined to an empty table, and the optimizer removes that join. Hidden columns do not survive `alias` and
`union`, for which PySpark has no hook, so those methods are wrapped.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache, cached_property, wraps
from typing import Any
from uuid import uuid4

import pyarrow as pa
from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import IntegerType, StringType, StructType

from ratchet import patches
from ratchet.spark.failure import is_of_the_engine, is_sparks
from ratchet.spark.plans.operations import MATCH
from ratchet.spark.plans.tree import HIDDEN
from ratchet.spark.tasks import is_connect

PATH = "_path"
"""Two numbers for each join and union that a row has passed. At a join, they identify the two rows that it paired."""
_METADATA = ("_partition", "_offset", "_n", "_deleted", "_record")
_INPUTS = frozenset({*_METADATA, "_timestamp", "_key", "_headers", "_txn_time"})
_SHOWN = f"{HIDDEN}_shown"
_FOLLOWED: ContextVar[Carrier | None] = ContextVar("followed", default=None)
Method = Callable[..., DataFrame]


@dataclass
class Carrier:
    """One call of a transform. `columns` are those of `records`. `follows` adds `PATH`, and enables most wrappers."""

    records: DataFrame
    columns: Iterable[str]
    follows: bool = False
    has_views: bool = False

    @cached_property
    def names(self) -> list[str]:
        return [*(name for name in _METADATA if name in self.columns), *([PATH] if self.follows else [])]

    def call(self, function: Callable[[DataFrame], Any]) -> Any:
        """Call a transform on the records with their hidden columns."""
        start = F.array().cast("array<bigint>")
        records = self._hide(self.records, {name: start if name == PATH else F.col(name) for name in self.names})
        _wrap_methods(type(records))
        with _following(self):
            return function(records)

    def pinned(self, frame: DataFrame) -> DataFrame:
        """Bind a result to this call's views, whose names Spark Connect would resolve after a probe reuses them."""
        if not (self.has_views and is_connect(frame.sparkSession)):
            return frame
        frame.createOrReplaceTempView(name := f"{HIDDEN}_{uuid4().hex}")
        return frame.sparkSession.table(name)

    def view(self, method: Method, frame: DataFrame, name: str) -> Any:
        """Each call replaces the views of the one before."""
        self.has_views = True
        return frame.createOrReplaceTempView(name) if method.__name__ == "createTempView" else method(frame, name)

    def _hide(self, frame: DataFrame, values: Mapping[str, Column]) -> DataFrame:
        hidden = {f"{HIDDEN}{name}": value for name, value in values.items()}
        empty = self._empty.select(*(F.lit(None).alias(name) for name in hidden))
        frame = frame.select("*", *(value.alias(name) for name, value in hidden.items()))
        return frame.join(empty, [*hidden], "full").drop(*hidden)

    @cached_property
    def _empty(self) -> DataFrame:
        """A local relation, which Spark knows to be empty before it moves filters."""
        spark = self.records.sparkSession
        rows = [] if is_connect(spark) else pa.table({"id": [0]}).slice(0, 0)
        return spark.createDataFrame(rows, StructType().add("id", IntegerType()))

    def _shown(self, frame: DataFrame) -> DataFrame | None:
        """Return the frame with its hidden columns as ordinary ones, or None if it is not made of records."""
        shown = reveal(frame, self.names, _SHOWN)
        return None if shown is None or shown.schema[f"{_SHOWN}_offset"].dataType == StringType() else shown

    def _hidden_again(self, frame: DataFrame, *path: Column) -> DataFrame:
        values = {name: F.col(f"{_SHOWN}{name}") for name in self.names}
        values[PATH] = F.concat(values[PATH], F.array(*path)) if path else values[PATH]
        return self._hide(frame, values).drop(*(f"{_SHOWN}{name}" for name in values))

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
        if subset is None and not _INPUTS.isdisjoint(frame.columns):
            subset = [f"`{name.replace('`', '``')}`" for name in frame.columns if name not in _INPUTS]
        return method(frame, *options, subset)

    def distinct(self, method: Method, frame: DataFrame, *arguments: Any) -> DataFrame:
        """Distinct keys are reference data, so a value of another type covers their hidden offset."""
        result = method(frame, *arguments)
        return result if "_offset" in frame.columns else self._hide(result, {"_offset": F.lit("")})


def reveal(frame: DataFrame, names: Iterable[str], prefix: str = "") -> DataFrame | None:
    """Add hidden columns to a frame, or return None if it has lost them."""
    # A copy would otherwise inherit the mark of a hidden column.
    columns = (frame.metadataColumn(f"{HIDDEN}{name}").alias(f"{prefix}{name}", metadata={"": ""}) for name in names)
    try:
        # With `drop`, a Connect server resolves the columns now. After a self-join it would use their outdated ids.
        result = frame.select("*", *columns).drop(HIDDEN)
        return result if result.columns else None
    except Exception as error:
        # After a cogroup, Spark 4.0 searches for the columns until it gives up, which is no AnalysisException.
        if not is_sparks(error) or is_of_the_engine(error):
            raise
        return None


@contextmanager
def _following(carrier: Carrier | None) -> Iterator[None]:
    token = _FOLLOWED.set(carrier)
    try:
        yield
    finally:
        _FOLLOWED.reset(token)


@cache
def _wrap_methods(cls: type[DataFrame]) -> None:
    """The wrappers affect only the thread that is in `Carrier.call`."""
    handlers: dict[str, Callable[..., DataFrame]] = {
        "alias": Carrier.alias,
        "join": Carrier.join,
        "crossJoin": _cross_join,
        **dict.fromkeys(("unpivot", "melt"), Carrier.unpivot),
        **dict.fromkeys(("dropna", "replace"), Carrier.without_metadata),
        **dict.fromkeys(("createTempView", "createOrReplaceTempView", "createOrReplaceGlobalTempView"), Carrier.view),
        **dict.fromkeys(("union", "unionByName"), Carrier.union),
        **dict.fromkeys(("distinct", "dropDuplicates", "drop_duplicates"), Carrier.distinct),
    }
    for name, handler in handlers.items():
        patches.replace(cls, name, _wrapped(patches.original(cls, name), handler))


def _cross_join(carrier: Carrier, method: Method, left: DataFrame, right: DataFrame) -> DataFrame:
    return carrier.join(lambda a, b, *_: method(a, b), left, right, None, None)


def _wrapped(method: Method, handler: Callable[..., DataFrame]) -> Method:
    @wraps(method)
    def wrapper(*args: Any, **kwargs: Any) -> DataFrame:
        carrier = _FOLLOWED.get()
        if carrier is None or not (carrier.follows or handler in (Carrier.view, Carrier.without_metadata)):
            return method(*args, **kwargs)
        bound = inspect.signature(method).bind(*args, **kwargs)
        bound.apply_defaults()
        with _following(None):
            return handler(carrier, method, *bound.args)

    return wrapper
