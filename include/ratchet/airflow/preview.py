"""Compares the rows of a run with `"preview": true`, as `ratchet replay --dry-run` does."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from ratchet.airflow import connections
from ratchet.errors import RatchetError
from ratchet.ledger.connection import Ledger
from ratchet.ledger.work import clause
from ratchet.logs import get_logger
from ratchet.operate.replays.diff import Difference, differences, lines_of
from ratchet.spec.pipeline import Pipeline
from ratchet.values.spans import spans

MAX_COMPARED = 3
"""A comparison costs as much as a replay, and a run note has room for only a few."""


def describe_changes(ledger: Ledger, spec: Pipeline, txids: Sequence[int]) -> Iterator[str]:
    """Yield sentences for the run note, which has no values. Examples of changed rows go to the task log."""
    from ratchet.spark.engine import session_for
    from ratchet.spark.slice import encode

    remaining, cause = sorted(txids), f"a run compares at most {MAX_COMPARED}"
    try:
        if not (target := connections.spark_target(spec.spark)).connect:
            cause = "that needs Spark Connect"
        elif remaining:
            servers = connections.servers(spec)
            with session_for(spec, target.url, servers.kafka) as session:
                reprocess = partial(encode, session, spec, servers=servers)
                for txid in remaining[:MAX_COMPARED]:
                    for result in differences(
                        ledger, spec, lambda works, take: reprocess(works, take=take), txid, txid
                    ):
                        yield f"Transaction {txid}: {_describe(result)}."
                    remaining.remove(txid)
    except RatchetError as error:
        cause = clause(error)
    if remaining:
        yield f"Not compared: {spans(remaining)} ({cause}). Use `ratchet replay {spec.name} --dry-run --from-time …`."


def _describe(result: Difference | tuple[int, str]) -> str:
    if not isinstance(result, Difference):
        return f"not compared ({clause(result[1])})"
    get_logger().info("\n".join(lines_of(result)))
    if result.fails:
        return "a replay would fail (see the task log)"
    direct = (f"{sink}: not compared" for sink in result.not_compared)
    return "; ".join([*map(str, result.sinks), *result.describe_totals(), *direct])
