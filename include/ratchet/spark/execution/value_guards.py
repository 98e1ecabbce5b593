"""Fails a job at a row for which Spark would compute a wrong decimal or local time."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import cache, partial

from pyspark.errors import AnalysisException
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from ratchet.errors import TransformError
from ratchet.spark.execution.frame_function import Outputs
from ratchet.spark.plans.refusals import Refusal
from ratchet.spark.plans.terms import RECORDS, Names, Terms
from ratchet.spark.query_plan import QueryPlan
from ratchet.spark.rounded_decimals import Rounding, may_pad, roundings
from ratchet.spark.time_zones import Conversion, converted_zones, utc_offsets
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.sql import Sql
from ratchet.spec.zone_rules import disagreements, zones_in

Risks = list[Rounding | Conversion]


def guarded_outputs(spec: Pipeline, records: DataFrame, transform: Callable[[DataFrame], Outputs]) -> Outputs:
    """Transform the records. Guard an output's rows if Spark can still find their operands, or else the records."""
    records = records.alias(RECORDS) if may_pad(spec) else records
    outputs, guarded_records = transform(records), records
    on_rows: dict[str, tuple[Risks, Names]] = {}
    for name, terms, risks in _risks(spec, outputs):
        if _resolves(outputs.frames[name], risks, terms.in_rows):
            on_rows[name] = risks, terms.in_rows
        else:
            guarded_records = _guarded(guarded_records, risks, terms.in_records)
    outputs = outputs if guarded_records is records else transform(guarded_records)
    frames = {name: _guarded(outputs.frames[name], *guard) for name, guard in on_rows.items()}
    return replace(outputs, frames=outputs.frames | frames, plan=QueryPlan()) if frames else outputs


def _risks(spec: Pipeline, outputs: Outputs) -> Iterator[tuple[str, Terms, Risks]]:
    text = " ".join(spec.transform.statements.values()) if isinstance(spec.transform, Sql) else outputs.plan.analyzed
    if not outputs.frames or not (may_pad(spec) or zones_in(text)):
        return
    plan = outputs.plan if outputs.plan.analyzed else QueryPlan.of(outputs.frames.values())
    try:
        # The job reports a planning error with its statement.
        nodes = [] if plan.error else plan.outputs(len(outputs.frames))
    except Refusal as refusal:
        raise TransformError(f"{spec.name}: {spec.transform} {refusal}") from None
    offsets = partial(utc_offsets, next(iter(outputs.frames.values())).sparkSession)
    periods_of = cache(partial(disagreements, spark_offsets=offsets))
    for name, terms in zip(outputs.frames, map(Terms, nodes), strict=False):
        risks: Risks = [*roundings(terms.calls)] if may_pad(spec) else []
        zones = ((call, zone) for call in terms.calls for zone in sorted(converted_zones(call)))
        risks += [Conversion(call, zone, periods) for call, zone in zones if (periods := periods_of(zone))]
        if risks:
            yield name, terms, risks


def _resolves(frame: DataFrame, risks: Risks, names: Names) -> bool:
    try:
        # A Connect client assumes that a filter keeps the schema, and would not ask the server.
        return all(risk.term.sql(names) for risk in risks) and bool(_guarded(frame, risks, names).select("*").columns)
    except AnalysisException:
        return False


def _guarded(frame: DataFrame, risks: Risks, names: Names) -> DataFrame:
    failure = f"coalesce({', '.join(dict.fromkeys(risk.failure(names) for risk in risks))})"
    error = f"raise_error('record at offset ' || _offset || ': ' || {failure})"
    return frame.where(F.expr(f"if({failure} is null, true, {error})"))
