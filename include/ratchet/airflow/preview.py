"""Compares the rows of a run with `"preview": true`, as `ratchet replay --dry-run` does."""

from __future__ import annotations

from collections.abc import Sequence

from ratchet.airflow import connections
from ratchet.errors import RatchetError
from ratchet.ledger.connection import Ledger
from ratchet.ledger.times.time_range import Period
from ratchet.ledger.work import clause
from ratchet.logs import get_logger
from ratchet.operate.replays import impact
from ratchet.operate.replays.preview import preview, spark_reprocessor
from ratchet.spec.pipeline import Pipeline
from ratchet.values.spans import spans

SECONDS = 300
"""No further transaction is compared after this long, because the run takes the place of one that loads records."""


def describe_changes(ledger: Ledger, spec: Pipeline, txids: Sequence[int], period: Period) -> list[str]:
    """Return lines for the run note, which has no values. Totals and examples of changed rows go to the task log."""
    if not txids:
        return []
    advice = f"Use `ratchet replay {spec.name} --dry-run --from-time …`"
    try:
        if not (target := connections.spark_target(spec.spark)).connect:
            return [f"Not compared: {spans(txids)} (that needs Spark Connect). {advice}."]
        with spark_reprocessor(spec, target.url, connections.servers(spec), deployed=True) as reprocess:
            result = preview(ledger, spec, reprocess, txids, period=period, seconds=SECONDS)
    except RatchetError as error:
        return [f"Not compared: {spans(txids)} ({clause(error)}). {advice}."]
    get_logger().info("\n".join([*impact.describe(result.impact), *result.describe_transactions()]))
    lines = ["A replay would fail (see the task log)"] if result.impact.failures else []
    lines += impact.summarize(result.impact)
    if any(sink.totals for sink in result.impact.sinks):
        lines.append("The log of the begin task lists the totals")
    if result.impact.not_compared and not result.impact.failures:
        lines.append(f"{advice} to compare all transactions")
    return [f"{line}." for line in lines]
