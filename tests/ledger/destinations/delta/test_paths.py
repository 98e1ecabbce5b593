"""Updates, replays and rebuilds remove the files that Spark has logged with literal paths."""

import json
import os
from pathlib import Path
from unittest.mock import patch

import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake
from deltalake.transaction import AddAction

from ratchet.destinations.delta_lake import log as delta_log
from ratchet.destinations.delta_lake import relocation
from ratchet.destinations.delta_lake.client import DeltaLakeClient
from ratchet.destinations.delta_lake.reader import DeltaLakeReader
from ratchet.destinations.delta_lake.storage import Storage
from ratchet.errors import DestinationRefused
from ratchet.operate.delivery.destinations import How, attach, detach
from ratchet.operate.delivery.repair import repair
from ratchet.operate.migrate import migrate
from ratchet.spec.columns import parse_columns
from tests.ledger.destinations.direct import DeltaHome, DirectPipeline
from tests.ledger.destinations.keyed_places import Keyed, Place, row
from tests.ledger.destinations.lakes import LakeOf, Where
from tests.ledger.destinations.spark_log import compact_like_spark
from tests.ledger.staging import appended

NAMES = ["Zoë", "𠮷田 50%", "a+b/c=é~", "🙂", "plain", None]
in_directory = pytest.mark.parametrize("where", ["directory"], indirect=True)


def named(partition: int, offset: int) -> list[dict]:
    return [{"a": offset, "b": NAMES[offset % len(NAMES)]}]


def renamed(partition: int, offset: int) -> list[dict]:
    return [{"a": -offset, "b": NAMES[offset % 2]}] * (offset % 3)


def replay(pipeline: DirectPipeline, txid: int, transform=renamed) -> None:
    begun = pipeline.replay(txid, transform)
    pipeline.commit(begun)
    pipeline.expect(begun, transform)


def vacuum(where: Where, *, full: bool = True) -> None:
    where.delta().vacuum(0, dry_run=False, enforce_retention_duration=False, full=full)


def without_relocation():
    return patch.object(DeltaLakeClient, "_relocate", return_value=False)


@pytest.fixture
def direct(bare, log, where) -> DirectPipeline:
    """Two transactions in a compacted table."""
    pipeline = DirectPipeline(bare, log, DeltaHome(where), options={"partition_by": "b"}).migrate()
    pipeline.run(named)
    pipeline.run(named)
    compact_like_spark(where.name, where.options)
    return pipeline


@pytest.fixture
def keyed(bare, elsewhere, log, tmp_path) -> Keyed:
    """Two keys in each partition of a table that is not yet compacted."""
    place = Place.of("delta", elsewhere, tmp_path, partition_by="b")
    keyed = Keyed.made(bare, place, log, columns="a bigint, b string")
    for run in "xy":
        keyed.run(run, {number: row(f"{run}{number}", b=name) for number, name in enumerate(NAMES)})
    return keyed


def test_encode_agrees_with_delta_rs(tmp_path):
    table = DeltaTable.create(tmp_path, pa.schema([("a", pa.int64())]))
    path = "b=" + "".join(map(chr, range(1, 256))) + "🙂"
    table.create_write_transaction([AddAction(path, 1, {}, 0, True, "{}")], "append", table.schema())
    assert pa.table(DeltaTable(tmp_path).get_add_actions())["path"].to_pylist() == [relocation.encode(path)]


@pytest.mark.slow
def test_direct_replay(direct, where):
    replay(direct, 1)
    vacuum(where)
    direct.assert_exact()


@pytest.mark.all
def test_update_and_delete(keyed):
    for run, change in enumerate([row("x0", 2, b="Zoë"), row("y1", 2, gone=True), row("x2", 2, b="🙂")]):
        compact_like_spark(keyed.place.to.name)
        keyed.run(f"change {run}", {0: change})
        keyed.is_whole()
    assert len(keyed.there()) == 11


@pytest.mark.all
def test_delivered_replay_and_rebuild(bare, log, where):
    lake = LakeOf(bare, where, log, "a bigint, b string", {"partition_by": "b"})
    migrate(bare.url, [lake.spec])
    for run in "ab":
        lake.run(run, of=lambda at: named(0, at["_offset"])[0])
    compact_like_spark(where.name, where.options)
    assert lake.run("a", clear_number=1, drop=3, of=lambda at: {"a": 0, "b": "Zoë"}) == 1
    assert lake.rows() == appended(bare)
    compact_like_spark(where.name, where.options)
    detach(bare, "line", lake.address, "a test", "me")
    attach(bare, lake.spec, lake.address, How.ANEW, "a test", "me", lake.opens)
    vacuum(where)
    assert lake.rows() == appended(bare)


@pytest.mark.all
@pytest.mark.parametrize("before", [(delta_log, "commit"), (DeltaLakeClient, "_merge")], ids=["relocation", "merge"])
def test_a_compaction_during_an_update(keyed, monkeypatch, before):
    original, compacted = getattr(*before), [compact_like_spark(keyed.place.to.name)]

    def compact_first(*arguments):
        monkeypatch.undo()
        compacted.append(compact_like_spark(keyed.place.to.name))
        return original(*arguments)

    monkeypatch.setattr(*before, compact_first)
    keyed.run("update", {0: row("x0", 2, b="Zoë")})
    assert len(compacted) == 2
    keyed.is_whole()


@pytest.mark.all
def test_a_repair_during_an_update(keyed, monkeypatch):
    merge, results = DeltaLakeClient._merge, []

    def repair_first(*arguments):
        results.extend(repair(keyed.ledger, keyed.spec, keyed.opens).tables)
        return merge(*arguments)

    monkeypatch.setattr(DeltaLakeClient, "_merge", repair_first)
    keyed.run("update", {0: row("x2", 2, b="Zoë")})
    assert results[0].files == 2
    keyed.is_whole()


@pytest.mark.all
def test_a_relocation_whose_response_is_lost(direct, monkeypatch):
    commit = delta_log.commit
    monkeypatch.setattr(delta_log, "commit", lambda *arguments: commit(*arguments) and commit(*arguments))
    replay(direct, 2)
    direct.assert_exact()


@pytest.mark.all
@in_directory
def test_files_of_another_user_are_copied(direct, where):
    with patch.object(os, "utime", side_effect=PermissionError):
        replay(direct, 2)
    vacuum(where)
    direct.assert_exact()


@pytest.mark.all
def test_compaction_expired_from_the_log(direct, where):
    where.delta().alter.set_table_properties({"delta.logRetentionDuration": "interval 0 seconds"})
    where.delta().create_checkpoint()
    where.delta().cleanup_metadata()
    assert "OPTIMIZE" not in [entry["operation"] for entry in where.delta().history()]
    direct.run(named)
    repair(direct.ledger, direct.spec, direct.opens)
    assert set(pa.table(where.delta().get_add_actions(flatten=True))["max._txid"].to_pylist()) == {2, 3}
    replay(direct, 1)
    direct.assert_exact()


@pytest.mark.all
@in_directory
def test_unknown_feature_prevents_relocation(direct, where):
    version = where.delta().version() + 1
    protocol = {"minReaderVersion": 1, "minWriterVersion": 7, "writerFeatures": ["rowTracking", "domainMetadata"]}
    Path(where.name, f"_delta_log/{version:020}.json").write_text(json.dumps({"protocol": protocol}))
    with pytest.raises(DestinationRefused, match="rowTracking"):
        repair(direct.ledger, direct.spec, direct.opens)
    assert where.delta().version() == version


@in_directory
@pytest.mark.slow
def test_repair_completes_an_ineffective_removal(direct, where):
    with without_relocation():
        replay(direct, 1)
    vacuum(where, full=False)
    assert direct.faults()
    repair(direct.ledger, direct.spec, direct.opens)
    direct.assert_exact()


@pytest.mark.all
@in_directory
def test_repair_completes_a_compaction_by_delta_rs(direct, where):
    direct.run(named)
    where.delta().optimize.compact([("b", "=", "Zoë")])
    assert direct.faults()
    repair(direct.ledger, direct.spec, direct.opens)
    direct.assert_exact()


@pytest.mark.all
@in_directory
@pytest.mark.parametrize("history", ["restored", "deleted by a user"])
def test_repair_keeps_the_only_copy_of_rows(direct, where, history):
    version, rows = where.delta().version(), direct.rows()
    if history == "restored":
        with without_relocation():
            replay(direct, 1)
        where.delta().restore(version)
    else:
        where.delta().delete("b = 'Zoë'")
    assert direct.rows() == rows
    repair(direct.ledger, direct.spec, direct.opens)
    assert direct.rows() == rows


@pytest.mark.all
@in_directory
def test_replay_removes_compacted_duplicates(direct, where):
    with without_relocation():
        replay(direct, 1)
    compact_like_spark(where.name)
    assert len(direct.faults()) == 2
    replay(direct, 1)
    replay(direct, 2, named)
    direct.assert_exact()


@pytest.mark.all
@pytest.mark.parametrize("value", ["a~b", pytest.param("~" * 200, marks=pytest.mark.all, id="long")])
@in_directory
def test_compaction_of_a_direct_tilde_partition(bare, log, where, value):
    pipeline = DirectPipeline(bare, log, DeltaHome(where), options={"partition_by": "b"}).migrate()
    pipeline.run(lambda partition, offset: [{"a": offset, "b": value}])
    pipeline.home.compact()
    pipeline.run(lambda partition, offset: [{"a": offset, "b": value}])
    # The compaction's own file has the tilde again.
    repair(bare, pipeline.spec, pipeline.opens)
    pipeline.home.compact()
    replay(pipeline, 1)
    pipeline.assert_exact()


@pytest.mark.all
def test_compaction_of_a_repaired_tilde_partition(keyed):
    keyed.run("update", {0: row("x2", 2, b=NAMES[2])})
    repair(keyed.ledger, keyed.spec, keyed.opens)
    assert DeltaTable(keyed.place.to.name).optimize.compact()["numFilesAdded"] == len(NAMES)
    keyed.is_whole()


@pytest.mark.parametrize("name", ["a b", "ä#?"])
def test_reader_opens_a_folder_with_special_characters(tmp_path, name):
    storage = Storage(str(tmp_path / name))
    write_deltalake(storage.place, pa.table({"a": [7]}))
    reader = DeltaLakeReader(DeltaTable(storage.place), storage)
    assert [batch.to_pylist() for batch in reader.rows(parse_columns("a bigint"), None)] == [[{"a": 7}]]
