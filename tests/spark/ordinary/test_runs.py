"""Jobs carry positions and refuse transforms as `ratchet.testing` does."""

import json
import time
from datetime import UTC, datetime
from functools import partial

import pandas as pd
import pyarrow as pa
import pytest
from pyspark.sql import functions as F

from ratchet import Accumulate, Append, Upsert, testing
from ratchet.errors import BatchDependent, TransformError
from ratchet.operate.verify import recompute
from ratchet.spark import slice as slices
from ratchet.spark.execution import frame_lane, intake
from ratchet.spark.execution.frame_trial import FrameTrial
from ratchet.spark.execution.record_cache import RecordCache
from ratchet.spark.preview import preview
from tests.spark.jobs import plain
from tests.spark.rig import SINK, numbered, spec_of
from tests.spark.test_kept_records import query, run

pytestmark = pytest.mark.slow

ITEMS = "a int, items array<int>"


def labels(df, *rows):
    return df.sparkSession.createDataFrame(rows, "item int, label string").hint("merge")


def lines(df):
    rows = df.where("a > 0").select("a", F.explode("items").alias("item"))
    return {
        "lines": rows,
        "labelled": rows.join(labels(df, (1, "one"), (2, "two"), (3, "three")), "item").select("a", "label"),
        "dead_letters": df.where("a <= 0").select(F.lit("not positive").alias("error")),
    }


def test_rows_are_numbered_in_the_order_generated(rig, monkeypatch):
    monkeypatch.setattr(intake, "PART_OFFSETS", 2)
    topic, bad = rig.topic(), b'{"a": 0, "items": [1]}'
    rig.send(topic, b'{"a": 1, "items": [3, 1, 3, 2]}', bad, b'{"a": 2, "items": [2, 9, 1]}')
    sinks = [Append("lines", columns="a int, item int"), Append("labelled", columns="a int, label string")]
    spec = spec_of(topic, lines, ITEMS, sinks, max_records=10, slice_records=2)
    run(rig, spec)
    assert query(rig, "select _offset, array_agg(item order by _n), max(_n) from lines group by 1") == [
        (0, [3, 1, 3, 2], 3),
        (2, [2, 9, 1], 2),
    ]
    assert query(rig, "select _offset, array_agg(label order by _n) from labelled group by 1") == [
        (0, ["three", "one", "three", "two"]),
        (2, ["two", "one"]),
    ]
    assert query(rig, "select value, error from ratchet.dead_letters") == [(bad, "not positive")]
    assert not recompute(rig.ledger, spec, partial(slices.recompute, rig.spark, spec, servers=rig.servers)).faults


def test_deletions_are_carried_and_raw_records_are_not_cached(rig, monkeypatch):
    omitted, fill = [], RecordCache.fill
    monkeypatch.setattr(frame_lane, "MIN_TUNED_OFFSETS", 0)
    monkeypatch.setattr(RecordCache, "fill", lambda self, **kw: omitted.append(kw["omit_record"]) or fill(self, **kw))
    topic = rig.topic()
    rig.send(topic, b'{"a": 1}', b'{"a": 2}', None, keys=[b"x", b"y", b"x"])
    sinks = [Upsert(SINK, key="k string", columns="a int")]
    run(rig, spec_of(topic, plain.open_orders, "a int", sinks, key="k string", tombstones="delete"))
    assert query(rig, "select k, a from rows") == [("y", 2)] and omitted == [True]


def drops_its_own_flag(df):
    return {SINK: df.withColumn("_deleted", F.col("a") == 0).select("k", "a")}


def test_computed_flag_is_not_replaced_by_the_hidden_one(rig):
    topic = rig.topic()
    rig.send(topic, b'{"a": 0}', keys=[b"x"])
    sinks = [Upsert(SINK, key="k string", columns="a int")]
    spec = spec_of(topic, drops_its_own_flag, "a int", sinks, key="k string", tombstones="delete")
    with pytest.raises(TransformError, match="dropped the hidden column _deleted"):
        run(rig, spec)


def matched_twice(df):
    """The records are broadcast, so the two matches are written by different tasks."""
    reference = df.sparkSession.range(0, 2, 1, 2).select(F.lit(2).alias("a"), F.col("id").alias("number"))
    return {SINK: reference.join(F.broadcast(df), "a")}


def numbered_matches(df):
    return {SINK: matched_twice(df)[SINK].withColumn("_n", F.col("number").cast("int"))}


@pytest.mark.all
def test_join_may_repeat_a_record_only_with_numbers(rig):
    topic, sinks = rig.topic(), [Accumulate(SINK, sum="a int")]
    rig.send(topic, *numbered([1, 2]))
    spec = spec_of(topic, matched_twice, sinks=sinks)
    (work,) = rig.begin(spec)
    for attempt in (rig.run, lambda *given: preview(*given, rig.servers, rig.spark)):
        with pytest.raises(TransformError, match="repeats the record at partition 0, offset 1.*_n"):
            attempt(spec, work)
    fixed = spec_of(topic, numbered_matches, sinks=sinks)
    writers = rig.run(fixed, work).sinks[SINK].writers
    assert sum(row["a_sum"] for row in rig.written(work, SINK) if row["_writer"] in writers) == 4


def deduplicated(df):
    return {SINK: df.dropDuplicates(["a"])}


def above_the_first(df):
    return {SINK: df.where(F.col("a") > df.agg(F.min("a")).first()[0])}


def ranked_in_arrow(table: pa.Table):
    return {SINK: table.set_column(0, "a", pa.array(range(table.num_rows), pa.int32()))}


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("transform", [deduplicated, above_the_first, ranked_in_arrow])
def test_run_and_preview_refuse_before_any_row_is_written(rig, transform):
    topic = rig.topic()
    rig.send(topic, *numbered(range(9)))
    spec = spec_of(topic, transform)
    (work,) = rig.begin(spec)
    for attempt in (rig.run, lambda *given: preview(*given, rig.servers, rig.spark)):
        with pytest.raises(BatchDependent, match="depends on the batch"):
            attempt(spec, work)
    assert not rig.written(work, SINK)


@F.pandas_udf("int")
def fill_with_the_maximum(values: pd.Series) -> pd.Series:
    return values.fillna(values.max())


def filled(df):
    return {SINK: df.select(fill_with_the_maximum("a").alias("a"), "b")}


@pytest.mark.all
def test_probe_runs_again_only_for_a_new_kind_of_batch(rig, monkeypatch):
    probes, probe = [], FrameTrial._probe
    monkeypatch.setattr(FrameTrial, "_probe", lambda *args, **named: probes.append(args) or probe(*args, **named))
    topic = rig.topic()
    spec = spec_of(topic, filled)
    for number in range(2):
        rig.send(topic, *numbered(range(100)))
        run(rig, spec, f"run {number}")
    assert len(probes) == 1
    rig.send(topic, *numbered([999, *range(100)]), json.dumps({"a": None}).encode())
    with pytest.raises(BatchDependent, match="offset 301 another value of 'a'"):
        run(rig, spec, "with a null")


def naive_literal(df):
    return {SINK: df.select(F.lit(datetime(2026, 3, 2, 2)).cast("int").alias("a"), "b")}


def naive_arrow(table: pa.Table):
    return {SINK: table.set_column(0, "a", pa.array([int(datetime(2026, 3, 2, 2).timestamp())] * len(table), "int32"))}


@pytest.mark.parametrize("transform", [naive_literal, naive_arrow])
def test_naive_times_are_utc_on_every_machine(session, transform):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "America/New_York")
        time.tzset()
        try:
            (row,) = testing.run(spec_of("t", transform), [{"a": 0}], spark=session)[SINK]
            assert time.tzname == ("EST", "EDT")
        finally:
            patch.undo()
            time.tzset()
    assert row["a"] == datetime(2026, 3, 2, 2, tzinfo=UTC).timestamp()
