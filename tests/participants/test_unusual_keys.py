"""A committer on a composite key with nulls, a reserved column name and placeholder-like text."""

import pytest

from ratchet import Accumulate, Committer, Json, Pipeline, Topic

COLUMNS = "k string, order int"
CALLS = []


def record(batch):
    states = batch.removed("counts"), batch.added("counts")
    CALLS.append([[(row["k"], row["order"], row["n"]) for row in rows] for rows in states])


@pytest.mark.all
def test_old_and_new_state_follow_commits_and_a_replay(sandbox):
    CALLS.clear()
    sinks, committer = [Accumulate("counts", key=COLUMNS, count="n")], Committer(f"{__name__}:record", revisable=True)
    box = sandbox(Pipeline(name="keys", source=Topic("t", value=Json(COLUMNS)), sinks=sinks, committers=[committer]))
    a, b = ("100%(txid)s'", None), (None, 1)
    first, second = ({"k": k, "order": order} for k, order in (a, b))
    box.commit([first, second, "bad"])
    box.commit([first])
    box.commit(["bad"])
    box.replay(2, [second])
    assert CALLS == [
        [[], [(*a, 1), (*b, 1)]],
        [[(*a, 1)], [(*a, 2)]],
        [[], []],
        [[(*a, 2), (*b, 1)], [(*a, 1), (*b, 2)]],
    ]
