"""Dry runs say how many rows a command deletes and where, and what they cannot inspect."""

from datetime import timedelta

import pytest

from ratchet import Accumulate, Append, Committer, Files, TwoPhase
from ratchet.errors import IllegalMove
from ratchet.operate.deletion import drop, erase, prune
from ratchet.operate.replays import diff as replay_diff
from tests.participants.readers import json_lines
from tests.participants.recording import Recording

from .sandbox import AUDIT, COLUMNS, records, undelivered

RENAMED_FILES = "examples.renamed_files:RenamedFiles"


def ignore(batch):
    pass


@pytest.mark.all
def test_drop_counts_rows_and_waits_for_publication(sandbox, tmp_path):
    phases = TwoPhase(RENAMED_FILES, str(tmp_path))
    box = sandbox(
        Append("sales.plain", columns=COLUMNS),
        Accumulate("totals", key="id bigint", count="n"),
        Append("phases", columns=COLUMNS, into=phases),
    )
    box.commit(records(1, 1, 2))
    with undelivered():
        box.commit(records(2))
    with pytest.raises(IllegalMove, match="has not published transaction 2.*ratchet detach"):
        drop.drop(box.ledger, "shop", *AUDIT)
    box.detach(phases)
    preview = drop.drop(box.ledger, "shop", *AUDIT, dry_run=True)
    assert preview.rows == {"ratchet_delta.sales.plain": 4, "public.totals": 2, "ratchet_delta.public.totals": 3}
    output = "\n".join(drop.lines_of(preview))
    assert "public.totals with 2 rows" in output and "never receives 1 row of transaction 2" in output
    assert "pending()" in output
    box.attach(phases)
    result = drop.drop(box.ledger, "shop", *AUDIT)
    assert result.rows == preview.rows and "never receives" not in str(result.warnings)
    assert len(json_lines(tmp_path)) == 4 and not list(tmp_path.glob("*.tmp"))


@pytest.mark.all
def test_drop_warns_of_deliveries_and_erasures(sandbox, tmp_path):
    files = Files(str(tmp_path))
    box = sandbox(Append("plain", columns=COLUMNS, to=files))
    box.commit(records(17))
    box.erase("plain", id=17)
    box.maintain()
    with undelivered():
        box.commit(records(2))
    behind, erased = drop.drop(box.ledger, "shop", *AUDIT, dry_run=True).warnings
    assert f"{files.address} keeps its rows, but never receives 1 commit" in behind and "erased rows" in erased


@pytest.mark.all
def test_prune_predicts_counts_and_rebuilds(sandbox, tmp_path):
    early, late = Files(str(tmp_path / "early")), Files(str(tmp_path / "late"))
    box = sandbox(Append("plain", columns=COLUMNS, to=[early, late]), keep_deltas=timedelta(0))
    box.commit(records(1))
    box.commit(records(2))
    box.detach(early)
    box.replay(1)
    for each in (3, 4):
        box.detach(late)
        preview = box.prune(dry_run=True)
        assert preview.stranded == (early.address,) and early.address in prune.lines_of(preview)[1]
        assert box.prune().rows == preview.rows
        box.attach(late)
        box.commit(records(each))


@pytest.mark.all
def test_erase_counts_cascaded_deletions(sandbox):
    setup = """
        create table mine (id bigint unique, note text, _txid bigint, _source smallint, _partition int, _offset bigint,
            _n int, _topic text collate "C");
        create index on mine (_txid);
        create table items (id bigint references mine (id) on delete cascade)"""
    box = sandbox(Append("mine", columns=COLUMNS, existing=True), setup=setup)
    box.commit(records(17, 18))
    box.query("insert into items values (17), (17), (18)")
    assert "2 rows in public.items" in erase.lines_of(box.erase("mine", id=17, dry_run=True))[1]
    assert (box.erase("mine", id=17).cascaded, box.ids("items")) == ({"public.items": 2}, [18])


@pytest.mark.all
@pytest.mark.parametrize("revisable", [True, False])
def test_replay_counts_rows_in_destinations(sandbox, tmp_path, revisable):
    lake, custom = Files(str(tmp_path / "lake")), Recording.at(tmp_path, revisable=True)
    box = sandbox(
        Append("lake", columns=COLUMNS, into=lake),
        Append("plain", columns=COLUMNS, to=custom),
        committers=[Committer(f"{__name__}:ignore", revisable=revisable)],
    )
    box.commit([*records(1, 2, 3), "bad"])
    box.detach(lake)
    (preview,) = replay_diff.differences(box.ledger, box.spec, lambda works, take: None, 1, 1)
    output = "\n".join(replay_diff.lines_of(preview))
    assert f"replaces up to 3 rows in {lake.address}" in output
    if revisable:
        assert preview.replaced == {lake.address: 3, custom.address: 3}
        assert preview.not_inspected == (custom.address, f"committer {__name__}:ignore")
    else:
        assert (preview.sinks, preview.replaced, preview.not_inspected) == ((), {lake.address: 3}, ())
        assert "only rewrites the files of lake" in output
