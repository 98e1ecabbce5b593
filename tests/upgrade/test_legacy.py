"""Functions that keep the signature of an earlier release."""

from __future__ import annotations

from importlib import import_module

import pytest

from ratchet import Json, MaxChange, MaxDeadLetters, Topic, Upsert
from ratchet.protocol.commit import Committed, commit
from tests.spark.conftest import rig as rig
from tests.spark.conftest import session as session
from tests.spark.rig import SINK, Rig, numbered, spec_of


@pytest.mark.all
def test_format_1_process_slice_writes_and_votes(rig: Rig) -> None:
    topic = rig.topic()
    rig.send(topic, *numbered(range(3)))
    spec = spec_of(topic)
    (work,) = rig.begin(spec)
    import_module("ratchet.spark.engine").process_slice(rig.spark, rig.ledger, spec, work, rig.kafka)
    assert isinstance(commit(rig.ledger, spec, rig.claim), Committed)
    assert sorted(row["a"] for row in rig.written(work, SINK)) == [0, 1, 2]


def test_attributes_of_the_first_release():
    topic, sink = Topic("t", key="id bigint", value=Json("v int")), Upsert("u", key="id bigint", columns="v int")
    assert topic.key_column.name == "id" and Topic("t", value=topic.value).key_column is None
    assert sink.keys == (topic.key_column,) and dict(sink)["key"] == "id bigint"
    assert MaxDeadLetters(0.5).name == "at most 0.5 of the records are dead letters"
    assert MaxChange("u", 2).name == "rows of u change by 2 at most"
