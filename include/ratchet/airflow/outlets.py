"""One Airflow asset per sink, through which other DAGs learn of commits."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from airflow.sdk import Asset, AssetAlias

if TYPE_CHECKING:
    from ratchet.operate.effects import Effect, Effects
    from ratchet.spec.pipeline import Pipeline

GROUP = "ratchet"


def alias_of(pipeline: str) -> AssetAlias:
    """Return the commit task's outlet. It is an alias because the task may have no asset to update."""
    return AssetAlias(f"x-ratchet://{pipeline}/sinks", group=GROUP)


def asset_of(pipeline: str, sink: str) -> Asset:
    """Return the asset of a sink."""
    return Asset(f"x-ratchet://{pipeline}/sinks/{sink}", group=GROUP)


def add_asset_events(context: Any, spec: Pipeline, effects: Effects) -> None:
    """Add an asset event for each sink with commits. Airflow publishes the events if the task succeeds.

    One event lists all transactions, because a triggered run receives only the first of simultaneous events.
    """
    events = context["outlet_events"][alias_of(spec.name)]
    for sink in spec.sinks:
        # A sink that was added after a commit has no rows from it.
        commits = [effect for effect in effects.transactions if sink.name in effect.rows]
        if commits:
            events.add(asset_of(spec.name, sink.name), _extra(effects, sink.name, commits))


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
