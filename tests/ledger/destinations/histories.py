"""Lake tables with a history of one-row commits."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from deltalake import PostCommitHookProperties
from pyiceberg.table.snapshots import Snapshot

from ratchet import Append, Json, Pipeline, Topic, Upsert
from ratchet.testing import Endpoint, Record, Sandbox

from .direct import DeltaHome, IcebergHome
from .lake_readers import Lake
from .upkeep import MAX_SNAPSHOTS, MIN_AGE, backdate


def spec_of(home: Lake, mode: str = "to", columns: str = "b string") -> Pipeline:
    """`mode` is `into` or `to` for an Append, or `upsert`."""
    key = "a bigint not null"
    if mode == "upsert":
        sink = Upsert("rows", key=key, columns=columns, to=home.declared())
    else:
        sink = Append("rows", columns=f"{key}, {columns}", **{mode: home.declared()})
    return Pipeline(name="line", source=Topic("t", key=key, value=Json(columns)), sinks=[sink])


@contextmanager
def loaded(postgres, home: Lake, commits: int, mode: str = "to") -> Iterator[Sandbox]:
    """Commit the rows 1 to `commits`, one at a time."""
    endpoints = {"lakehouse": Endpoint("", extra=home.properties)} if isinstance(home, IcebergHome) else {}
    with Sandbox(spec_of(home, mode), postgres.ledger_url, deliver=True, endpoints=endpoints) as box:
        commit(box, *range(1, commits + 1))
        yield box


def commit(box: Sandbox, *numbers: int) -> None:
    for number in numbers:
        box.commit([Record({"b": "x"}, key=str(number))])


def snapshots_of(home: IcebergHome) -> list[Snapshot]:
    """Return the snapshots, oldest first. A table's first has only the marker, so snapshot n adds row n."""
    return sorted(home.loaded().snapshots(), key=lambda each: each.sequence_number)


def tag(home: IcebergHome, snapshot: Snapshot) -> None:
    home.loaded().manage_snapshots().create_tag(snapshot.snapshot_id, f"audit_{snapshot.sequence_number}").commit()


def keep_newest(box: Sandbox, count: int) -> None:
    with patch(MAX_SNAPSHOTS, count), patch(MIN_AGE, 0):
        box.optimize()


def expire_with_pyiceberg(home: IcebergHome, snapshots: list[Snapshot]) -> None:
    """Remove snapshots with the update that upkeep used in earlier releases."""
    home.loaded().maintenance.expire_snapshots().by_ids([each.snapshot_id for each in snapshots]).commit()


def set_delta_properties(home: DeltaHome, properties: dict[str, str]) -> None:
    home.where.delta().alter.set_table_properties(
        properties, post_commithook_properties=PostCommitHookProperties(False, False)
    )


def age_delta_table(home: DeltaHome, *, written: int, removed: int = 0) -> list[Path]:
    """Backdate all files and the logged removals by these numbers of days, and return the log's commits."""
    commits = sorted(Path(home.where.name, "_delta_log").glob("*.json"))
    for path in commits:
        actions = list(map(json.loads, path.read_text().splitlines()))
        for action in filter(lambda action: "remove" in action, actions):
            action["remove"]["deletionTimestamp"] -= removed * 86_400_000
            path.write_text("\n".join(map(json.dumps, actions)))
    backdate(home.stored(), written)
    return commits
