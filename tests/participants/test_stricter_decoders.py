"""An upgrade does not silently turn the records of a working pipeline into dead letters."""

import pytest

from ratchet import Debezium, MaxDeadLetters
from ratchet.errors import Refused
from ratchet.testing import Record
from tests.formats.connect_records import change
from tests.formats.test_key_fields import pipeline

from .readers import tuples

ROWS = "select id, v from o order by id"


def event(key, field="v", **more):
    return Record(change({field: key * 10}), {"id": key, **more})


def upgraded(sandbox, spec):
    """Return a sandbox with one transaction that was read like version 3, which ignored undeclared key fields."""
    box = sandbox(pipeline(ignored_key_fields=["shard"]))
    box.commit([event(1, shard="east")])
    box.query("update ratchet.transactions set decoder_version = 3, decoder_accepted = 3")
    box.deploy(spec)
    return box


@pytest.mark.parametrize(
    ("private", "record", "corrected"),
    [
        (True, event(2, shard="east"), pipeline(ignored_key_fields=["shard"])),
        pytest.param(False, event(2, "V"), pipeline(value=Debezium("v int from V")), marks=pytest.mark.all),
    ],
    ids=["key", "case"],
)
def test_the_first_transaction_waits_for_a_corrected_spec(sandbox, private, record, corrected):
    box = upgraded(sandbox, pipeline(private=private))
    with pytest.raises(Refused, match="rejects 1 record that earlier"):
        box.commit([record])
    box.deploy(corrected)
    box.commit()
    assert tuples(box, ROWS) == [(1, 10), (2, 20)]


def test_a_replay_keeps_the_committed_rows(sandbox):
    box = upgraded(sandbox, pipeline())
    box.commit([event(2), Record(b"not JSON", {"id": 3})])
    box.commit([event(4, stray=1)])
    with pytest.raises(Refused, match="shard.*ignored_key_fields"):
        box.replay(1)
    assert tuples(box, ROWS) == [(1, 10), (2, 20)]


@pytest.mark.all
def test_a_gate_accepts_the_dead_letters(sandbox):
    box = upgraded(sandbox, pipeline())
    with pytest.raises(Refused, match="MaxDeadLetters"):
        box.commit([event(2), event(3, stray=1)])
    box.deploy(pipeline().model_copy(update={"gates": [MaxDeadLetters(0.5)]}))
    box.commit()
    assert tuples(box, ROWS) == [(1, 10), (2, 20)]
