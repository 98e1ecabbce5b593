"""A slice's parts are divided among as many tasks as Spark's cores need, and each record is counted once."""

from collections import Counter
from types import SimpleNamespace

import pytest

from ratchet.dev.stack import CORES
from ratchet.ledger.work import MOST_PARTS
from ratchet.spark.execution import intake
from ratchet.spark.tasks import part_numbers

from .rig import SINK, content, numbered, spec_of


def in_one_task(df):
    return {SINK: df.coalesce(1)}


@pytest.mark.invariant("I1")
@pytest.mark.parametrize(
    ("transform", "writers"),
    [(None, min(6, 2 * CORES)), pytest.param(in_one_task, 1, marks=pytest.mark.all)],
    ids=["workers", "coalesced"],
)
def test_a_task_reads_several_parts(rig, monkeypatch, transform, writers):
    monkeypatch.setattr(intake, "PART_OFFSETS", 8)
    topic = rig.topic(2)
    for partition in range(2):
        rig.send(topic, *numbered(range(23)), b"bad", partition=partition)
    spec = spec_of(topic, transform)
    (work,) = rig.begin(spec)
    vote = rig.run(spec, work)
    rig.check(spec, work, vote)
    assert (vote.records, vote.dead_letters, len(vote.sinks[SINK].writers)) == (48, 2, writers)
    assert content(rig.written(work, SINK)) == Counter((p, n, n) for p in range(2) for n in range(23))


@pytest.mark.parametrize(
    "attributes",
    [{}, {"session_id": "connect", "conf": {"spark.dynamicAllocation.enabled": "True"}}],
    ids=["submitted", "dynamic allocation"],
)
def test_each_part_is_a_task_if_spark_may_gain_executors(attributes):
    spark = SimpleNamespace(range=lambda start, end, step, tasks: SimpleNamespace(to=lambda _: tasks), **attributes)
    assert part_numbers(spark, MOST_PARTS) == MOST_PARTS
