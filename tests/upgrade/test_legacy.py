"""Functions that keep the signature of an earlier release."""

from __future__ import annotations

from importlib import import_module

import pytest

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
