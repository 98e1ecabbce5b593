"""A direct sink that leaves the spec with unpublished commits."""

from datetime import timedelta

import pytest

from ratchet import Accumulate, Append, Files
from ratchet.errors import StageMismatch
from ratchet.operate import pauses
from ratchet.operate.delivery.destinations import How
from ratchet.operate.outcome import lines_of

from .sandbox import AUDIT, COLUMNS, ids_in, records, spec_of, undelivered

NO_DELTAS = {"keep_deltas": timedelta(0)}


@pytest.fixture
def retired(sandbox, tmp_path):
    """Return a paused sandbox, the lake that lacks transaction 2, and the spec that declared it."""
    lake = Files(str(tmp_path / "lake"))
    others = [
        Append("other", columns=COLUMNS, into=Files(str(tmp_path / "other"))),
        Append("recent", columns=COLUMNS, keep=timedelta(microseconds=1)),
        Accumulate("totals", key="id bigint", count="n"),
    ]
    box = sandbox(Append("lake", columns=COLUMNS, into=lake), *others, **NO_DELTAS)
    box.commit(records(1))
    with undelivered():
        box.commit(records(2, 17))
    box.detach(lake)
    box.maintain()
    original = box.spec
    box.deploy(spec_of(*others, **NO_DELTAS))
    return box, lake, original


def by_resume(box):
    return " ".join(lines_of(box.resume()))


def by_a_later_pause(box):
    return " ".join(lines_of(pauses.pause_at(box.ledger, box.spec, 9, *AUDIT)))


@pytest.mark.slow
@pytest.mark.parametrize("proceed", [by_resume, pytest.param(by_a_later_pause, marks=pytest.mark.all)])
def test_retention_continues_without_the_sink(retired, proceed):
    box, lake, _ = retired
    loss = f"{lake.address} never received 2 rows of transaction 2"
    assert loss in box.resume(dry_run=True).accepted
    box.clean()
    assert box.ids("recent") == [2, 17]
    assert loss in proceed(box)
    box.commit(records(3))
    assert loss not in " ".join(box.clean())
    assert (box.ids("recent"), box.prune().last, box.verify()) == ([], 2, [])


@pytest.mark.all
def test_attaching_another_sink_accepts_no_loss(retired):
    box, _, _ = retired
    box.attach(box.spec.sinks[0].into)
    assert box.commit(records(3)) == 2
    assert "never received" in by_resume(box)


@pytest.mark.all
def test_a_returning_sink_gets_its_files(retired):
    box, lake, original = retired
    box.resume()
    box.deploy(original)
    box.attach(lake)
    assert (ids_in(lake), box.verify()) == ([1, 2, 17], [])


@pytest.mark.all
@pytest.mark.parametrize("cause", ["erased", "pruned"])
def test_returning_sink_gets_no_deleted_rows(retired, cause):
    box, lake, original = retired
    box.resume()
    box.commit(records(3))
    if cause == "erased":
        box.erase("recent", id=17)
    else:
        box.clean()
        box.prune()
    box.deploy(original)
    with pytest.raises(StageMismatch, match=f"{cause}.*--from-here"):
        box.attach(lake)
    box.attach(lake, How.FROM_HERE)
    box.commit(records(4))
    assert (ids_in(lake), box.verify()) == ([1, 4], [])


@pytest.mark.all
def test_maintenance_repairs_an_old_resume(retired):
    box, _, _ = retired
    box.query(
        "update ratchet.pipelines set (paused_behind, paused_by, paused_why, paused_at) = (null, null, null, null)"
    )
    assert "never received 2 rows" in box.clean()[0] and box.ids("recent") == []
