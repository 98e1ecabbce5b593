"""Schedules a DAG on an asset whose events all announce the same work."""

from __future__ import annotations

from typing import Any

from airflow import sdk

# By default, Airflow 3.4 creates a run for each event. Earlier versions always batch them.
_HAS_BATCHING = hasattr(sdk, "AssetTriggeredTimetable")


def on_events(asset: sdk.Asset, timetable: Any = None) -> Any:
    """Return a schedule under which one run consumes all queued events, beside the runs of `timetable`."""
    batching: dict[str, Any] = {"batch_asset_events": True} if _HAS_BATCHING else {}
    if timetable is not None:
        return sdk.AssetOrTimeSchedule(assets=[asset], timetable=timetable, **batching)
    return sdk.AssetTriggeredTimetable(sdk.AssetAll(asset), **batching) if _HAS_BATCHING else [asset]
