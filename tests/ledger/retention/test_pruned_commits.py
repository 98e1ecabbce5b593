"""A destination never passes over a commit whose transaction was pruned."""

from datetime import timedelta

import pytest

from ratchet import Accumulate, Append, DeltaLake, Files
from ratchet.errors import StageMismatch
from ratchet.operate.delivery.destinations import How

from .sandbox import COLUMNS, ids_in, records, undelivered


@pytest.mark.all
@pytest.mark.parametrize("keyed", [True, pytest.param(False, marks=pytest.mark.all)])
def test_attach_refuses_to_skip_a_pruned_replay(sandbox, tmp_path, keyed):
    lake = DeltaLake(str(tmp_path))
    sink = (
        Accumulate("s", key="id bigint not null", count="n", to=lake)
        if keyed
        else Append("s", columns=COLUMNS, to=lake)
    )
    box = sandbox(sink, keep_deltas=timedelta(0))
    box.commit(records(17))
    box.commit(records(2))
    box.detach(lake)
    box.replay(1, records(1))
    box.clean()
    assert box.prune().last == 1
    with pytest.raises(StageMismatch, match="transaction 1 .*--anew"):
        box.attach(lake)
    box.attach(lake, How.ANEW)
    assert ids_in(lake) == [1, 2]


@pytest.mark.all
def test_prune_keeps_a_replay_that_awaits_delivery(sandbox, tmp_path):
    files = Files(str(tmp_path))
    box = sandbox(Append("s", columns=COLUMNS, to=files), keep_deltas=timedelta(0))
    for each in (1, 17, 3):
        box.commit(records(each))
    with undelivered():
        box.replay(2, records(2))
    assert box.prune().last == 1
    box.maintain()
    assert ids_in(files) == [1, 2, 3]
