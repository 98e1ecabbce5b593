"""After snapshot expiry, an Iceberg table's metadata shows readers where its history ends."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from pyiceberg.table.update import SetPartitionStatisticsUpdate

from ratchet.destinations.iceberg import expiry
from ratchet.operate.delivery.optimize import describe, optimize
from tests.ledger.destinations.histories import commit, expire_with_pyiceberg, keep_newest, loaded, snapshots_of, tag
from tests.ledger.destinations.upkeep import MAX_SNAPSHOTS, before, homes

pytestmark = pytest.mark.slow
in_iceberg = homes("iceberg")


def rows_as_of(home, entries) -> list[int | None]:
    """Return the number of rows at the time of each snapshot or log entry, or None where time travel fails."""
    table = home.loaded()
    snapshots = (table.snapshot_as_of_timestamp(each.timestamp_ms) for each in entries)
    return [each and len(table.scan(snapshot_id=each.snapshot_id).to_arrow()) for each in snapshots]


def parents(snapshots) -> set[tuple[int, int | None]]:
    return {(each.snapshot_id, each.parent_snapshot_id) for each in snapshots}


@homes("iceberg", "iceberg-rest")
def test_expiry_cuts_the_log_and_keeps_parent_ids(postgres, home):
    with loaded(postgres, home, 4) as box:
        snapshots = snapshots_of(home)
        tag(home, snapshots[1])
        keep_newest(box, 2)
    assert rows_as_of(home, snapshots) == [None, None, None, 3, 4]
    assert parents(snapshots_of(home)) == parents([snapshots[1], *snapshots[3:]])


@pytest.mark.all
@pytest.mark.parametrize("by", ["upkeep", "to", "into", "upsert"])
@in_iceberg
def test_an_earlier_expiry_is_corrected(postgres, home, by):
    def report(dry_run: bool) -> str:
        return describe(optimize(box._ledger, box.spec, box._open, dry_run=dry_run).tables[0], dry_run=dry_run)

    with loaded(postgres, home, 6, "to" if by == "upkeep" else by) as box:
        snapshots = snapshots_of(home)
        expire_with_pyiceberg(home, snapshots[0:5:2])
        assert report(True).endswith(": would correct the history of 3 snapshots")
        assert rows_as_of(home, snapshots) == [None, 1, 1, 3, 3, 5, 6]
        if by == "upkeep":
            assert report(False).endswith(": corrected the history of 3 snapshots")
        else:
            commit(box, 7)
        assert rows_as_of(home, snapshots) == [*[None] * 5, 5, 6]
        assert parents(snapshots_of(home)[:4]) == parents(snapshots[n] for n in (1, 3, 5, 6))
        assert report(False).endswith("nothing to do") and box.verify() == []


@pytest.mark.parametrize(("expired", "rows"), [([0], [None, 1, 0, 1]), ([0, 2], [None, None, None, 1])])
@in_iceberg
def test_a_rollback_is_a_gap_only_if_the_undone_snapshot_expired(postgres, home, expired, rows):
    with loaded(postgres, home, 1) as box:
        home.loaded().delete("a = 1")
        snapshots = snapshots_of(home)
        home.loaded().manage_snapshots().rollback_to_snapshot(snapshots[1].snapshot_id).commit()
        entries = home.loaded().history()
        expire_with_pyiceberg(home, [snapshots[n] for n in expired])
        box.optimize()
    assert rows_as_of(home, entries) == rows


@pytest.mark.all
@in_iceberg
def test_a_correction_races_expiry_and_survives_lost_files(postgres, home):
    with loaded(postgres, home, 4) as box:
        snapshots = snapshots_of(home)
        tag(home, snapshots[1])
        expire_with_pyiceberg(home, snapshots[0:3:2])
        Path(snapshots[1].manifest_list.removeprefix("file://")).unlink()
        with before("pyiceberg.table.Table._do_commit", lambda: keep_newest(box, 1)):
            commit(box, 5)
    assert rows_as_of(home, [*snapshots, snapshots_of(home)[-1]]) == [*[None] * 4, 4, 5]


@in_iceberg
def test_a_snapshot_stays_for_a_day_after_it_was_current(postgres, home, monkeypatch):
    def due(hours: int, **changes) -> int:
        return len(expiry.expirable(metadata.model_copy(update=changes), datetime.now(UTC) + timedelta(hours=hours)))

    monkeypatch.setattr(MAX_SNAPSHOTS, 1)
    with loaded(postgres, home, 2):
        metadata = home.loaded().metadata
    assert [due(0), due(23), due(25)] == [0, 0, 2]
    assert due(2, properties={"history.expire.max-snapshot-age-ms": "3600000"}) == 2
    *earlier, last = metadata.snapshot_log
    after_a_pause = [*earlier, last.model_copy(update={"timestamp_ms": last.timestamp_ms + 300 * 3_600_000})]
    assert [due(hours, snapshot_log=after_a_pause) for hours in (323, 325)] == [1, 2]


@in_iceberg
def test_expiry_removes_partition_statistics(postgres, home):
    with loaded(postgres, home, 4) as box:
        table, snapshots = home.loaded(), snapshots_of(home)
        for each in snapshots:
            file = {"snapshot-id": each.snapshot_id, "statistics-path": "unread.parquet", "file-size-in-bytes": 1}
            table.catalog.commit_table(table, (), (SetPartitionStatisticsUpdate(partition_statistics=file),))
        # This leaves its entry behind, as earlier releases did.
        expire_with_pyiceberg(home, snapshots[:1])
        keep_newest(box, 2)
    remaining = {each.snapshot_id for each in home.loaded().metadata.partition_statistics}
    assert remaining == {each.snapshot_id for each in snapshots[-2:]}
