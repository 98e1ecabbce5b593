"""Lost lake files can be written again, whatever else the pipeline has."""

import pytest

from ratchet import Accumulate, Append, Committer, DeltaLake, Files, TwoPhase
from ratchet.errors import IllegalMove, NotRevisable, StagedFilesUnusable
from ratchet.operate.delivery.destinations import How
from ratchet.operate.replays import replay
from ratchet.operate.replays.replaced import replaced
from tests.participants.readers import json_lines
from tests.participants.recording import Recording, recorded

from .sandbox import AUDIT, COLUMNS, ids_in, records, spec_of, undelivered

LOST = [*records(2, 3), "bad"]
COMMITTER = {"committers": [Committer(f"{__name__}:log_call")], "setup": "create table calls (id bigint)"}


def log_call(batch):
    batch.execute("insert into calls values (%s)", [batch.txid])


@pytest.fixture
def damaged(sandbox, tmp_path):
    """Return a sandbox and its detached lake, which has lost the unpublished files of transaction 2."""

    def open_damaged(*sinks, kind=Files, **options):
        lake = kind(str(tmp_path / "lake"))
        box = sandbox(Append("lake", columns=COLUMNS, into=lake), *sinks, **options)
        box.commit(records(1))
        published = set(tmp_path.glob("lake/**/*.parquet"))
        with undelivered():
            box.commit(LOST)
        for path in set(tmp_path.glob("lake/**/*.parquet")) - published:
            path.unlink()
        with pytest.raises(StagedFilesUnusable):
            box.maintain()
        box.detach(lake)
        return box, lake

    return open_damaged


@pytest.mark.all
def test_an_erasure_waits_for_the_publication(damaged):
    box, lake = damaged(Append("plain", columns=COLUMNS))
    for sink, key in (("dead_letters", {"_offset": 3}), ("plain", {"id": 2})):
        with pytest.raises(IllegalMove, match="has not published transaction 2"):
            box.erase(sink, **key)
    assert box.erase("plain", id=1).rows == {1: 1}
    box.replay(2)
    box.attach(lake)
    assert box.erase("dead_letters", _offset=3).rows == {2: 1}
    assert (ids_in(lake), box.verify()) == ([1, 2, 3], [])


@pytest.mark.all
@pytest.mark.invariant("I1")
def test_a_repair_calls_no_committer(damaged):
    box, lake = damaged(Accumulate("totals", key="id bigint", count="n"), kind=DeltaLake, **COMMITTER)
    before = replaced(box.ledger, "shop", [2])
    assert "only rewrites the files of lake" in " ".join(
        replay.lines_of(replay.ask(box.ledger, box.spec, 2, 2, *AUDIT))
    )
    box.commit()
    with pytest.raises(NotRevisable, match="not revisable"):
        box.release(2)
    box.attach(lake)
    box.commit(records(4))
    assert ids_in(lake) == box.ids("totals") == [1, 2, 3, 4]
    assert (box.ids("calls"), box.verify(), replaced(box.ledger, "shop", [2])) == ([1, 2, 3], [], before)


@pytest.mark.all
def test_a_repair_sends_nothing_to_other_destinations(damaged, tmp_path):
    phases, copy = tmp_path / "phases", Files(str(tmp_path / "copy"))
    box, lake = damaged(
        Append("phases", columns=COLUMNS, into=TwoPhase("examples.renamed_files:RenamedFiles", str(phases))),
        Append("plain", columns=COLUMNS, to=[Recording.at(tmp_path), copy]),
    )
    box.deploy(spec_of(*box.spec.sinks, Append("later", columns=COLUMNS)))
    box.replay(2)
    box.attach(lake)
    assert (box.ids("later"), box.verify()) == ([], [])
    box._records[3] = {"id": 4}
    box.release(2)
    assert ids_in(lake) == ids_in(copy) == box.ids("plain") == [1, 2, 3, 4]
    assert sorted(row["id"] for row in json_lines(phases)) == [1, 2, 3, 4]
    assert sorted(row["id"] for entry in recorded(tmp_path) for row in entry["rows"]) == [1, 2, 3, 4]
    assert (list(phases.glob("*.tmp")), box.verify()) == ([], [])


@pytest.mark.all
def test_a_repair_must_reproduce_the_committed_rows(damaged):
    box, lake = damaged(**COMMITTER)
    for different in (records(2, 3, 4), [*records(2, 5), "bad"]):
        with pytest.raises(NotRevisable, match=f"Deploy code version {box.spec.code_hash}"):
            box.replay(2, different)
    box.replay(2, LOST)
    box.attach(lake)
    assert (ids_in(lake), box.verify()) == ([1, 2, 3], [])


@pytest.mark.all
def test_an_accepted_loss_can_be_repaired_later(damaged):
    box, lake = damaged(**COMMITTER)
    box.attach(lake, How.FROM_HERE)
    with pytest.raises(NotRevisable, match="detach its destination and repeat"):
        box.replay(2)
    box.detach(lake)
    box.replay(1)
    box.replay(2)
    box.attach(lake)
    assert (ids_in(lake), box.ids("calls"), box.verify()) == ([1, 2, 3], [1, 2], [])
