"""Compares Spark's time zone rules, by which transforms compute dates, with Python's, by which periods close."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime, timedelta, timezone
from functools import cache, partial

from ratchet.ledger.work import utc
from ratchet.operate.doctor.finding import Check, Finding, ok, warning
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.sql import Sql
from ratchet.spec.zone_rules import UPDATE_RULES, YEAR, SparkOffsets, disagreements, zones_in


def checks(specs: Iterable[Pipeline], spark_offsets: SparkOffsets) -> Iterator[Check]:
    compare = cache(partial(_compare, spark_offsets))
    for spec in (spec for spec in specs if spec.transform is not None):
        zones = {spec.timezone, spec.close.calendar(spec.timezone).timezone if spec.close else "UTC"}
        if isinstance(spec.transform, Sql):
            zones |= zones_in(" ".join(spec.transform.statements.values()))
        for zone in sorted(zones - {"UTC"}):
            yield Check("time-zone", partial(compare, zone), spec.name, frozenset({"spark"}))


def _compare(spark_offsets: SparkOffsets, zone: str) -> list[Finding]:
    if (periods := disagreements(zone, spark_offsets)) is None:
        return [warning("time-zone", f"Spark does not know the time zone {zone}", "Update Spark's Java runtime.")]
    now = time.time()
    if period := next((each for each in periods if each.start < now + YEAR and each.stop > now - YEAR), None):
        in_spark, in_python = (timezone(timedelta(seconds=each)) for each in (period.in_spark, period.in_python))
        message = (
            f"Spark and Python disagree about {zone} from {utc(datetime.fromtimestamp(period.start, UTC))}, when it "
            f"is {in_spark} in Spark and {in_python} in Python, so a job fails if Spark converts such a time"
        )
        return [warning("time-zone", message, f"{UPDATE_RULES}. If Spark's were wrong, replay the affected dates.")]
    return [ok("time-zone", f"Spark and Python agree on {zone} for the last year and the next")]
