"""Warnings about DataFrame operations whose results depend on the batch or the attempt."""

import pytest
from pyspark.sql import Window
from pyspark.sql import functions as F
from structlog.testing import capture_logs

from ratchet.airflow.reporting.note_text import pack, render
from ratchet.operate.runs.outcome import transform_warnings
from ratchet.spark.query_plan import QueryPlan

from .rig import SINK, numbered, spec_of
from .test_kept_records import query, run

POSITION = ["_partition", "_offset"]


def ranked(df, partition, order):
    return df.withColumn("rank", F.row_number().over(Window.partitionBy(*partition).orderBy(*order)))


def sql(df, statement):
    df.createOrReplaceTempView("t")
    return df.sparkSession.sql(statement)


def now(value):
    return value


CASES = {
    "dropDuplicates": (lambda df, _: df.dropDuplicates(["a"]), "First sink"),
    "after a join": (lambda df, ref: ref.join(df, "a").dropDuplicates(["b"]), "First sink"),
    "window": (lambda df, _: ranked(df, ["a"], ["b"]), "window function"),
    "window by offset order": (lambda df, _: ranked(df, ["a"], ["_offset", "b"]), "window function"),
    "limit": (lambda df, _: df.limit(5), "max_records"),
    "limit of a CTE": (lambda df, _: sql(df, "with c as (select * from t) select * from c limit 1"), "max_records"),
    "subquery": (lambda df, _: sql(df, "select * from t where a = (select max(a) from t)"), "Accumulate"),
    "joined total": (lambda df, _: df.join(df.groupBy("a").count(), "a"), "Accumulate"),
    "clock": (lambda df, _: df.withColumn("at", F.current_timestamp()), "_txn_time"),
    "clock in a wide row": (
        lambda df, _: df.select(*(F.lit(n).alias(f"c{n}") for n in range(60)), F.unix_timestamp().alias("at")),
        "_txn_time",
    ),
    "clock in a reference": (lambda df, ref: df.join(ref.where("year(current_date) > a"), "a"), "_txn_time"),
    "uuid": (lambda df, _: df.withColumn("u", F.expr("uuid()")), "uuid()"),
    "deduplicated reference": (lambda df, ref: df.join(ref.dropDuplicates(["a"]), "a"), None),
    "reference first": (lambda df, ref: ranked(ref, ["a"], ["c"]).limit(9).join(df, "a"), None),
    "sink as reference": (
        lambda df, ref: df.join(ref.withColumn("_offset", F.col("c")).dropDuplicates(["a"]).select("a"), "a"),
        None,
    ),
    "lookup of keys": (lambda df, ref: df.join(df.select("a").distinct().join(ref, "a"), "a"), None),
    "window within a record": (lambda df, ref: ranked(df.join(ref, "a"), POSITION, ["c"]), None),
    "duplicates within a record": (lambda df, _: df.dropDuplicates(["a", *POSITION]), None),
    "total within a record": (lambda df, _: df.groupBy(*POSITION).count(), None),
    "similar names": (lambda df, _: df.withColumn("current_date", F.udf(now)("b")), None),
}


@pytest.mark.parametrize("case", CASES)
def test_warning_names_the_alternative(session, case):
    transform, expected = CASES[case]
    columns = "id as a", "'x' as b", "0 as _partition", "id as _offset", "timestamp'2024-01-01' as _txn_time"
    records, reference = session.range(3).selectExpr(*columns), session.range(3).selectExpr("id as a", "id as c")
    plan = QueryPlan.of([records, transform(records, reference)])
    assert plan.analyzed
    assert [expected and expected in warning for warning in plan.warnings] == ([True] if expected else [])


def careless(df):
    rows = ranked(df.dropDuplicates(["a"]).limit(9), ["a"], ["b"]).join(df.groupBy("a").count(), "a")
    return {SINK: rows.withColumn("b", F.concat_ws(" ", F.current_timestamp(), F.rand()))}


def test_run_commits_and_reports_the_warnings(rig):
    topic = rig.topic()
    rig.send(topic, *numbered([1, 1, 2]))
    with capture_logs() as logs:
        run(rig, spec_of(topic, careless))
    assert query(rig, "select a from rows") == [(1,), (2,)]
    with rig.ledger.begin() as conn:
        warnings = transform_warnings(conn, "p", 1, 0)
    assert len(warnings) == 6
    assert all(any(warning in entry["event"] for entry in logs) for warning in warnings)
    note = render(pack(["Backfill: complete."], warnings))
    assert note.startswith(f"Backfill: complete.\n- {render(warnings[0])}") and len(note) <= 1000
