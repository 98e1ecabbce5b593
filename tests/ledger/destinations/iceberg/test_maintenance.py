"""An Iceberg destination under rollbacks, snapshot expiry, compaction and partition evolution."""

import json

import pytest

from ratchet.errors import MarkMoved
from ratchet.operate.delivery.destinations import How, attach, detach
from tests.ledger.destinations.icebergs import IcebergOf
from tests.ledger.destinations.keyed_places import Keyed, Place, row
from tests.ledger.staging import appended

pytestmark = pytest.mark.slow

RELEASES = ["current", pytest.param("0.1", marks=pytest.mark.all)]


def compact(iceberg) -> int:
    table = iceberg.loaded()
    table.overwrite(table.scan().to_arrow())
    return table.current_snapshot().snapshot_id


def expire_snapshots(iceberg) -> None:
    table = iceberg.loaded()
    ids = {snapshot.snapshot_id for snapshot in table.snapshots()} - {table.current_snapshot().snapshot_id}
    table.maintenance.expire_snapshots().by_ids(list(ids)).commit()


def expire_history(iceberg) -> None:
    """Also drop the metadata files that list the expired snapshots."""
    expire_snapshots(iceberg)
    iceberg.loaded().transaction().set_properties({"write.metadata.previous-versions-max": "1"}).commit_transaction()


def keep_properties_of(release: str, iceberg) -> None:
    table = iceberg.loaded()
    newer = table.properties.keys() - {f"ratchet.{name}" for name in ("pipeline", "sink", "step", "token")}
    if release == "0.1" and newer:
        table.transaction().remove_properties(*newer).commit_transaction()


@pytest.mark.all
@pytest.mark.parametrize("release", RELEASES)
def test_snapshot_expiry_does_not_hide_a_rollback(iceberg, release):
    iceberg.run("a")
    compaction = compact(iceberg)
    expire_history(iceberg)
    keep_properties_of(release, iceberg)
    iceberg.run("b")
    keep_properties_of(release, iceberg)
    iceberg.loaded().manage_snapshots().set_current_snapshot(compaction).commit()
    assert iceberg.mark() is None
    expire_history(iceberg)
    with pytest.raises(MarkMoved, match="rolled back"):
        iceberg.run("c")
    assert {txid for *_, txid in iceberg.rows()} == {1}
    detach(iceberg.ledger, "line", iceberg.address, "rollback", "me")
    attach(iceberg.ledger, iceberg.spec, iceberg.address, How.ANEW, "rollback", "me", iceberg.opens)
    assert iceberg.rows() == appended(iceberg.ledger)


@pytest.mark.all
def test_compaction_does_not_hide_a_rollback(iceberg):
    iceberg.run("a")
    first = iceberg.loaded().current_snapshot().snapshot_id
    iceberg.run("b")
    iceberg.run("empty", drop=10_000)
    iceberg.loaded().manage_snapshots().set_current_snapshot(first).commit()
    compact(iceberg)
    expire_history(iceberg)
    assert iceberg.mark() is None
    detach(iceberg.ledger, "line", iceberg.address, "rollback", "me")
    attach(iceberg.ledger, iceberg.spec, iceberg.address, How.FROM_HERE, "rollback", "me", iceberg.opens)
    compact(iceberg)
    expire_history(iceberg)
    assert iceberg.mark().step == 3


@pytest.mark.all
def test_replays_and_expiry_are_not_rollbacks(in_postgresql):
    iceberg = in_postgresql
    iceberg.run("a")
    iceberg.run("b")
    iceberg.run("b", clear_number=1, drop=10_000)
    compact(iceberg)
    expire_history(iceberg)
    iceberg.run("c")
    for txid in (1, 3):
        iceberg.loaded().delete(f'"_txid" <= {txid}')
        expire_history(iceberg)
        assert iceberg.mark().step == 4


@pytest.mark.all
@pytest.mark.parametrize("release", RELEASES)
def test_rollback_of_a_replay_is_detected(iceberg, release):
    iceberg.run("a")
    before = iceberg.loaded().current_snapshot().snapshot_id
    iceberg.run("a", clear_number=1, drop=1)
    keep_properties_of(release, iceberg)
    iceberg.loaded().manage_snapshots().set_current_snapshot(before).commit()
    for _ in range(2):
        compact(iceberg)
        expire_snapshots(iceberg)
    assert iceberg.mark().step == 1
    with pytest.raises(MarkMoved):
        iceberg.run("b")
    attach(iceberg.ledger, iceberg.spec, iceberg.address, How.ON, "rollback", "me", iceberg.opens)
    assert iceberg.rows() == appended(iceberg.ledger)


@pytest.mark.all
@pytest.mark.parametrize("rolls_back", [True, False])
def test_rollback_differs_from_a_user_deletion(bare, elsewhere, log, tmp_path, rolls_back):
    keyed, iceberg = keyed_table(bare, elsewhere, log, tmp_path)
    keyed.run("a", {0: row("x", 0), 1: row("y", 0)})
    keyed.run("b", {0: row("z", 0)})
    before = iceberg.loaded().current_snapshot().snapshot_id
    keyed.run("c", {0: row("x", 1, gone=True)})
    if rolls_back:
        iceberg.loaded().manage_snapshots().set_current_snapshot(before).commit()
    else:
        iceberg.loaded().delete("k = 'z'")
    compact(iceberg)
    expire_snapshots(iceberg)
    assert keyed.mark().step == (2 if rolls_back else 3)


def keyed_table(ledger, elsewhere, log, path, **options) -> tuple[Keyed, IcebergOf]:
    place = Place.of("iceberg", elsewhere, path, **options)
    return Keyed.made(ledger, place, log), IcebergOf(ledger, json.loads(place.by), log, name=place.to.name)


@pytest.mark.all
@pytest.mark.parametrize("updates", [True, pytest.param(False, marks=pytest.mark.all)])
def test_metadata_of_a_new_table_stays_bounded(bare, elsewhere, log, tmp_path, updates):
    keyed, iceberg = keyed_table(bare, elsewhere, log, tmp_path, partition_by="k")
    keyed.run("first", {0: row("x", 0)})
    limits = {"commit.manifest.min-count-to-merge": "3", "write.metadata.previous-versions-max": "4"}
    iceberg.loaded().transaction().set_properties(limits).commit_transaction()
    for number in range(1, 5):
        keyed.run(str(number), {0: row(str(number)), **({1: row("x", number)} if updates else {})})
        keyed.is_whole()
    table = iceberg.loaded()
    assert len(table.current_snapshot().manifests(table.io)) < 3
    assert len(list(tmp_path.rglob("*.metadata.json"))) == 5


@pytest.mark.all
def test_owners_metadata_settings_are_kept(iceberg):
    iceberg.run("a")
    settings = dict.fromkeys(["commit.manifest-merge.enabled", "write.metadata.delete-after-commit.enabled"], "false")
    assert {iceberg.loaded().properties.get(name) for name in settings} == {"true"}
    iceberg.loaded().transaction().set_properties(settings).commit_transaction()
    iceberg.run("b")
    assert settings.items() <= iceberg.loaded().properties.items()


@pytest.mark.all
def test_update_after_partition_evolution(bare, elsewhere, log, tmp_path):
    keyed, iceberg = keyed_table(bare, elsewhere, log, tmp_path)
    keyed.run("a", {number: row(key, number) for number, key in enumerate("uvwxyz")})
    iceberg.loaded().update_spec().add_field("k", "bucket[2]", "bucket").commit()
    keyed.run("b", {0: row("x", 10), 1: row("y", 10, gone=True)})
    keyed.is_whole()
    table = iceberg.loaded()
    assert [table.scan(f"k = '{key}'").to_arrow().num_rows for key in "uvwxyz"] == [1, 1, 1, 1, 0, 1]
    table.update_spec().remove_field("bucket").commit()
    keyed.run("c", {0: row("u", 10), 1: row("z", 10)})
    keyed.is_whole()


@pytest.mark.all
def test_replay_after_partition_evolution(iceberg):
    iceberg.run("a")
    iceberg.run("b")
    compact(iceberg)
    iceberg.loaded().update_spec().add_field("a", "bucket[2]").commit()
    iceberg.run("a", clear_number=1, drop=1)
    assert iceberg.rows() == appended(iceberg.ledger)


@pytest.mark.all
def test_existing_table_keeps_its_metadata_files(in_postgresql, tmp_path):
    iceberg = in_postgresql
    iceberg.run("a")
    keep_properties_of("0.1", iceberg)
    iceberg.loaded().transaction().set_properties({"write.metadata.previous-versions-max": "1"}).commit_transaction()
    before = set(tmp_path.rglob("*.metadata.json"))
    iceberg.run("b")
    assert before < set(tmp_path.rglob("*.metadata.json"))


@pytest.mark.all
def test_deleting_newest_rows_needs_no_rebuild(in_postgresql):
    iceberg = in_postgresql
    iceberg.run("a")
    iceberg.run("b")
    iceberg.loaded().delete('"_txid" = 2')
    expire_history(iceberg)
    assert iceberg.mark().step == 2
    # Once the deletion has expired too, the table looks exactly like one that was rolled back.
    compact(iceberg)
    expire_history(iceberg)
    with pytest.raises(MarkMoved, match="unset the table property ratchet.newest-txid"):
        iceberg.run("c")
    detach(iceberg.ledger, "line", iceberg.address, "deletion", "me")
    iceberg.loaded().transaction().remove_properties("ratchet.newest-txid").commit_transaction()
    attach(iceberg.ledger, iceberg.spec, iceberg.address, How.ON, "deletion", "me", iceberg.opens)
    assert iceberg.rows() == [place for place in appended(iceberg.ledger) if place[3] != 2]


@pytest.mark.all
def test_a_replay_does_not_hide_a_rollback(in_postgresql):
    iceberg = in_postgresql
    iceberg.run("a")
    first = iceberg.loaded().current_snapshot().snapshot_id
    iceberg.run("b")
    iceberg.run("a", clear_number=1, drop=1)
    iceberg.loaded().manage_snapshots().set_current_snapshot(first).commit()
    compact(iceberg)
    expire_history(iceberg)
    assert iceberg.mark() is None
