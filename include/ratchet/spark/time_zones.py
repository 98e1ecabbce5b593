"""Reads the time zone rules of Spark's JVM, and finds the conversions that depend on them."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass

from pyspark.errors import PySparkException
from pyspark.sql import SparkSession

from ratchet.spark.plans.terms import Names, Term
from ratchet.spec.zone_rules import DAY, UPDATE_RULES, Disagreement, zones_in

_CONVERSION = re.compile(r"timestamp|timezone|_(json|csv|xml)$")
_OFFSETS = """
    select to_json(transform(
        from_json(:instants, 'array<bigint>'), at -> unix_seconds(from_utc_timestamp(timestamp_seconds(at), :zone)) - at
    )) from values (0)
"""
"""Spark evaluates this without a job."""


def utc_offsets(session: SparkSession, zone: str, instants: list[int]) -> list[int] | None:
    """Return the zone's offset in seconds at each Unix time, or None if Spark does not know the zone."""
    try:
        return json.loads(session.sql(_OFFSETS, {"zone": zone, "instants": json.dumps(instants)}).collect()[0][0])
    except PySparkException as error:
        if zone in str(error) and ("Unknown time-zone ID" in str(error) or "INVALID_TIMEZONE" in str(error)):
            return None
        raise


@dataclass(frozen=True)
class Conversion:
    """A call that uses a zone on which Spark and Python disagree."""

    term: Term
    zone: str
    periods: list[Disagreement]

    def failure(self, names: Names) -> str:
        """Return SQL for the error of a row whose result, an instant or a local time, is within a day of a period."""
        time = self.term.sql(names)
        seconds = f"unix_seconds(timestamp({time}))"
        within = " or ".join(f"{seconds} between {each.start - DAY} and {each.stop + DAY}" for each in self.periods)
        problem = f"Spark and Python have different rules for {self.zone}"
        if not time:
            return f'"{problem}, and ratchet cannot read the time that the transform converts. {UPDATE_RULES}"'
        return f'if({within}, "{problem} at the time that the transform converts. {UPDATE_RULES}", null)'


def converted_zones(call: Term) -> set[str]:
    """Return the zones that a call converts to or from."""
    terms = call.sources(lambda term: not _is_conversion(term)) if _is_conversion(call) else []
    return zones_in(" ".join(term.text for term in terms))


def _is_conversion(term: Term) -> bool:
    return bool(_CONVERSION.search(term.inputs[-1].text if term.function == "try_cast" else term.function))
