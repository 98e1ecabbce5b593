"""Calls a DataFrame transform, refuses a plan that depends on the batch, and gives each row its position."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from contextvars import copy_context
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from pyspark.errors import PySparkException
from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from ratchet.errors import BatchDependent, TransformError
from ratchet.sinks.first import First
from ratchet.sinks.lookup import sink_of
from ratchet.sinks.port import Sink
from ratchet.sinks.types import DELETED
from ratchet.spark.execution.environment import Environment
from ratchet.spark.execution.hidden_columns import PATH, Carrier, reveal
from ratchet.spark.execution.numbering import numbered_by_path, numbered_by_values
from ratchet.spark.failure import is_sparks
from ratchet.spark.plans import refusals
from ratchet.spark.plans.lineage import POSITION
from ratchet.spark.plans.operations import Traits, inspect
from ratchet.spark.plans.refusals import Refusal
from ratchet.spark.plans.tree import ATTRIBUTE, Node
from ratchet.spark.query_plan import QueryPlan
from ratchet.spark.tasks import is_connect
from ratchet.spec import clock
from ratchet.spec.metadata import METADATA
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.transforms.lookups import reason_masker
from ratchet.transforms.result import check_names, lost_column, raised

_NOT_IN_CONNECT = {"NOT_IMPLEMENTED": "feature", "JVM_ATTRIBUTE_NOT_SUPPORTED": "attr_name"}
"""PySpark's error conditions, each with the parameter that names what is missing."""


@dataclass(frozen=True)
class Outputs:
    """A transform's frames by sink, with visible positions."""

    frames: dict[str, DataFrame]
    plan: QueryPlan = QueryPlan()
    unnumbered: frozenset[str] = frozenset()
    """The sinks whose rows still need `Numbering`."""
    joined: frozenset[str] = frozenset()
    """The sinks in which a join may have repeated a position."""
    is_opaque: bool = False
    """Whether the plan has code that only a probe can judge."""
    sets_positions: bool = False
    """Whether the transform computes a `_partition` or `_offset`, instead of passing on its record's."""
    reads_clock: bool = False


@dataclass(frozen=True)
class _Output:
    frame: DataFrame
    revealed: list[str]
    """The metadata columns that the transform did not return."""


@dataclass(frozen=True)
class FrameFunction:
    environment: Environment
    function: Callable[[DataFrame], Any]

    @property
    def spec(self) -> Pipeline:
        return self.environment.spec

    def returned(self, records: DataFrame) -> list[DataFrame]:
        """Return the frames as the transform does, which takes no request to Spark unless it makes one."""
        carrier = self._carrier(follows=False)
        return [carrier.pinned(frame) for frame in self._result(carrier, records).values()]

    def frames(self, records: DataFrame) -> dict[str, DataFrame]:
        """Return the outputs without checking or numbering them."""
        outputs = self._call(records, follows=False)
        outputs = self._call(records, follows=True) if self._lost(outputs) else outputs
        self._require_positions(outputs)
        return {name: each.frame for name, each in outputs.items()}

    def __call__(self, records: DataFrame) -> Outputs:
        """Return the checked outputs. Following aliases, joins and unions takes many requests, so it comes second.

        Raises:
            BatchDependent: The plan has an operation whose result depends on the batch or the attempt.
            TransformError: The transform failed, or a row cannot be traced to its record.
        """
        outputs = self._call(records, follows=False)
        if not self._lost(outputs):
            with suppress(BatchDependent):
                plan, traits = self._inspect(outputs)
                if not any(
                    each.joins and self._is_multiplied(name, outputs[name], each) for name, each in traits.items()
                ):
                    return self._numbered(outputs, plan, traits)
        outputs = self._call(records, follows=True)
        return self._numbered(outputs, *self._inspect(outputs))

    def _carrier(self, *, follows: bool) -> Carrier:
        return Carrier(self.environment.spark, self.spec.source, self.environment.named, follows)

    def _result(self, carrier: Carrier, records: DataFrame) -> dict[str, DataFrame]:
        spec, given = self.spec, carrier.given(records)
        try:
            with self.environment.active(carrier):
                returned = self.function(given)
        except Refusal as refusal:
            raise TransformError(f"{spec.name}: {spec.transform} {refusal}") from None
        except Exception as error:
            if spec.private and not is_sparks(error):
                raise raised(spec, error) from None
            raise
        return check_names(spec, returned, DataFrame, "DataFrame")

    def _call(self, records: DataFrame, *, follows: bool) -> dict[str, _Output]:
        carrier = self._carrier(follows=follows)
        with self._advising():
            frames = self._result(carrier, records)
            _fetch_schemas(list(frames.values()))
            outputs = {name: self._positioned(name, frame, carrier) for name, frame in frames.items()}
        return {name: replace(each, frame=carrier.pinned(each.frame)) for name, each in outputs.items()}

    @contextmanager
    def _advising(self) -> Iterator[None]:
        """Explain the errors that come from running in ratchet."""
        subject = f"{self.spec.name}: {self.spec.transform}"
        try:
            yield
        except PySparkException as error:
            condition, parameters = error.getCondition() or "", error.getMessageParameters() or {}
            if feature := _NOT_IN_CONNECT.get(condition):
                raise TransformError(
                    f"{subject} uses {parameters.get(feature)}, which Spark Connect lacks. Use DataFrame methods such "
                    "as isEmpty, a UDF, or mapInPandas."
                ) from error
            column = str(parameters.get("objectName")).strip("`")
            if condition.startswith("UNRESOLVED_COLUMN") and column in METADATA - self.environment.named:
                raise TransformError(
                    f"{subject} reads {column}, but its DataFrame has only the metadata that its own modules name. "
                    f'Name it there, as in METADATA = ["{column}"].'
                ) from error
            raise

    def _positioned(self, name: str, frame: DataFrame, carrier: Carrier) -> _Output:
        columns = frame.columns
        frame = _mask_reasons(frame) if name == DEAD_LETTERS and "error" in columns else frame
        optional = ["_n", *(["_record"] if name == DEAD_LETTERS and not carrier.has_lost_record else [])]
        missing = [each for each in (*self._required(name), *optional) if each not in columns]
        for names in ([*missing, PATH], missing) if carrier.follows else (missing,):
            if (revealed := reveal(frame, names) if names else frame) is not None:
                return _Output(revealed, names)
        return _Output(frame, [])

    def _required(self, name: str) -> list[str]:
        deletes = self.spec.source.deletes and DELETED in sink_of(self.spec, name).written
        return ["_partition", "_offset", *([DELETED.name] if deletes else [])]

    def _lost(self, outputs: Mapping[str, _Output]) -> bool:
        """Return whether an output lacks a column that following more operations may bring back."""
        numbers = ["_n"] if self.spec.source.value.may_give_several_rows else []
        return any(not {*self._required(name), *numbers} <= {*each.frame.columns} for name, each in outputs.items())

    def _require_positions(self, outputs: Mapping[str, _Output]) -> None:
        for name, output in outputs.items():
            for column in self._required(name):
                if column not in output.frame.columns:
                    raise lost_column(self.spec, name, column)

    def _inspect(self, outputs: Mapping[str, _Output]) -> tuple[QueryPlan, dict[str, Traits]]:
        """An aggregate also loses the position, so the plan is judged first, for the better message."""
        plan = QueryPlan.of(self._stored(name, output) for name, output in outputs.items())
        if plan.error:
            raise plan.error
        try:
            for word in self.environment.clocks & clock.KEYWORDS:
                if word in (name.lower() for name, _ in ATTRIBUTE.findall(plan.analyzed)):
                    raise Refusal(refusals.ambiguous_clock(word))
            nodes = zip(outputs, plan.outputs(len(outputs)), strict=True)
            traits = {name: self._traits(sink_of(self.spec, name), node) for name, node in nodes}
        except Refusal as refusal:
            raise BatchDependent(f"{self.spec.name}: {self.spec.transform} {refusal}") from None
        self._require_positions(outputs)
        for name, output in outputs.items():
            # The hidden flag is the source's, and would silently replace the one that the transform computed.
            is_dropped = DELETED.name in traits[name].assigned and DELETED.name not in output.frame.columns
            is_replaced = DELETED.name in traits[name].assigned and DELETED.name in output.revealed
            if DELETED in sink_of(self.spec, name).written and (is_replaced or (is_dropped and output.revealed)):
                raise lost_column(self.spec, name, DELETED.name)
        return plan, traits

    def _traits(self, sink: Sink, output: Node) -> Traits:
        try:
            return inspect(output, self.spec.source, self.environment.named)
        except Refusal as refusal:
            calls = (node.arguments for node in output.walk() if node.name == "Deduplicate")
            has_key = any({*sink.key_names} <= {name for name, _ in ATTRIBUTE.findall(each)} for each in calls)
            if isinstance(sink, First) and has_key and str(refusal) == refusals.DEDUPLICATION:
                raise Refusal(refusals.repeats_first(sink.name)) from None
            raise

    def _stored(self, name: str, output: _Output) -> DataFrame:
        """Select the columns that reach the sink."""
        names = ["error"] if name == DEAD_LETTERS else [each.name for each in sink_of(self.spec, name).needed]
        names += [*self._required(name), *([] if name == DEAD_LETTERS else ["_n", DELETED.name])]
        return output.frame.select(F.lit(0), *(each for each in dict.fromkeys(names) if each in output.frame.columns))

    def _is_multiplied(self, name: str, output: _Output, traits: Traits) -> bool:
        """Return whether a record can have several rows, which the transform has not numbered."""
        returns_numbers = "_n" in output.frame.columns and "_n" not in output.revealed
        has_numbers = "_n" in traits.assigned or self.spec.source.value.may_give_several_rows
        is_needed = traits.joins or sink_of(self.spec, name).has_positions
        is_multiplied = name != DEAD_LETTERS and (traits.generates or traits.unites)
        return is_multiplied and is_needed and not (returns_numbers and has_numbers)

    def _numbered(self, outputs: Mapping[str, _Output], plan: QueryPlan, traits: Mapping[str, Traits]) -> Outputs:
        frames, unnumbered = {name: each.frame for name, each in outputs.items()}, set[str]()
        for name, each in traits.items():
            output, sink = outputs[name], sink_of(self.spec, name)
            if not self._is_multiplied(name, output, each):
                continue
            if PATH in output.revealed and (each.joins or each.unites) and not each.has_unmarked_join:
                frames[name] = numbered_by_path(output.frame, PATH, _values(sink, output) if each.reorders else None)
            elif each.joins:
                # Numbers could hide a repeated record. Without them, the check of positions finds it.
                continue
            elif each.unites or each.reorders:
                frames[name] = numbered_by_values(output.frame, _values(sink, output))
            else:
                unnumbered.add(name)
        joined = frozenset(name for name, each in traits.items() if each.joins and name != DEAD_LETTERS)
        is_opaque = any(each.is_opaque for each in traits.values())
        sets_positions = any(POSITION & each.assigned for each in traits.values())
        return Outputs(frames, plan, frozenset(unnumbered), joined, is_opaque, sets_positions)


def with_txn_time(records: DataFrame, txn_time: datetime | Column) -> DataFrame:
    """Add the last input column."""
    return records.withColumn("_txn_time", F.lit(txn_time))


def _fetch_schemas(frames: Sequence[DataFrame]) -> None:
    """Have a Connect server analyze the frames at the same time. Each keeps its schema, or fails again when used."""
    if len(frames) > 1 and is_connect(frames[0].sparkSession):
        with ThreadPoolExecutor() as pool:
            for frame in frames:
                pool.submit(copy_context().run, getattr, frame, "schema")


def _values(sink: Sink, output: _Output) -> list[str]:
    return [name for name in (*(each.name for each in sink.needed), DELETED.name) if name in output.frame.columns]


def _mask_reasons(letters: DataFrame) -> DataFrame:
    mask = reason_masker()
    if mask is None:
        return letters
    # With regexp_replace, the query plan in Spark's UI and logs would show the secrets.
    masked = F.udf(lambda reason: reason and mask(reason), useArrow=False)
    return letters.withColumn("error", masked(F.col("error").cast("string")))
