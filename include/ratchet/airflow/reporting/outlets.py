"""One Airflow asset per sink, through which other DAGs learn of commits."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from airflow.sdk import Asset, AssetAlias

if TYPE_CHECKING:
    from ratchet.ledger.connection import Ledger
    from ratchet.ledger.requests import Request
    from ratchet.ledger.times.time_range import Period
    from ratchet.runs.effects import Effect, Effects
    from ratchet.sinks.revisions.row_changes import RowChanges
    from ratchet.spec.pipeline import Pipeline

GROUP = "ratchet"


def alias_of(pipeline: str) -> AssetAlias:
    """Return the commit task's outlet. It is an alias because the task may have no asset to update."""
    return AssetAlias(f"x-ratchet://{pipeline}/sinks", group=GROUP)


def asset_of(pipeline: str, sink: str) -> Asset:
    """Return the asset of a sink."""
    return Asset(f"x-ratchet://{pipeline}/sinks/{sink}", group=GROUP)


def announce(context: Any, ledger: Ledger, spec: Pipeline, request: Request | None = None) -> bool:
    """Add an event for each sink with unannounced changes, and return whether there are any.

    Airflow stores the events if the task succeeds, and a later task of the run must then call `confirm`. One event
    lists all transactions, because a triggered run receives only the first of simultaneous events.
    """
    from ratchet.airflow.periods import whole_backfill
    from ratchet.ledger import announcements
    from ratchet.logs import get_logger
    from ratchet.runs.effects import combined_changes, effects_of_commits
    from ratchet.status.change_text import describe_changes

    with ledger.begin() as conn:
        taken = announcements.take(conn, spec.name, _sender(context))
    if not taken:
        return False
    effects = effects_of_commits(ledger, spec.name, sorted({each.commit for each in taken if each.txid}))
    changes = combined_changes(spec, effects.transactions)
    requested = request and (whole_backfill(context, spec) if request.kind == "backfill" else request.period)
    for line in describe_changes(changes, requested, limit=None):
        get_logger().info(line)
    for sink, dates in announcements.dates_by_sink(taken).items():
        own = {each.commit for each in taken if sink in each.dates}
        commits = [each for each in effects.transactions if sink in each.rows and (each.txid, each.revision) in own]
        revised = {"revised": _revised(changes[sink], requested)} if sink in changes else {}
        extra = _extra(effects, sink, commits) | {"dates": dates} | revised
        context["outlet_events"][alias_of(spec.name)].add(asset_of(spec.name, sink), extra)
    return True


def confirm(context: Any, ledger: Ledger, pipeline: str) -> None:
    """Record that Airflow has stored the events which `announce` has added in this run."""
    from ratchet.ledger import announcements

    with ledger.begin() as conn:
        announcements.confirm(conn, pipeline, _sender(context))


def _sender(context: Any) -> str:
    run = context["dag_run"]
    return f"{run.dag_id}/{run.run_id}/{run.clear_number or 0}"


def _revised(changes: RowChanges, requested: Period | None) -> dict[str, Any]:
    """Describe the revisions' changes. An incomplete list of dates is null, so that no consumer relies on it."""
    column, is_known = changes.column, changes.has_all_dates or changes.changed is False
    outside = None
    if is_known and requested and column and column.is_event_time:
        outside = [day.isoformat() for day in changes.dates if column.is_outside(day, requested)]
    return {
        "changed": changes.changed,
        "rows": changes.rows,
        "accuracy": None if changes.rows is None else changes.accuracy,
        "column": column and column.name,
        "timezone": column and column.timezone,
        "dates": [day.isoformat() for day in changes.dates] if is_known else None,
        "unrequested_dates": outside,
    }


def _extra(effects: Effects, sink: str, commits: list[Effect]) -> dict[str, Any]:
    return {
        "pipeline": effects.pipeline,
        "sink": sink,
        "transactions": [
            {
                "txid": effect.txid,
                "revision": effect.revision,
                "ranges": [
                    {"topic": r.topic, "partition": r.place[1], "from": r.from_offset, "until": r.until_offset}
                    for r in effect.ranges
                ],
                "rows": effect.rows[sink],
                "committed_at": effect.committed_at.isoformat(),
            }
            for effect in commits
        ],
        "watermark": dict(effects.watermark),
    }
