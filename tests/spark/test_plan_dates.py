"""Outside UTC, a DataFrame transform must name the zone of each date that it takes from a timestamp."""

import re
from datetime import date

import pytest
from pyspark.sql import functions as F

from ratchet import Append, testing
from ratchet.errors import TransformError
from ratchet.spark.plan_dates import check_dates
from ratchet.spark.query_plan import QueryPlan
from tests.unit.spec.test_utc_dates import COLUMNS, UTC_DATES, errors

from .rig import SINK, spec_of
from .test_kept_records import query, run

ZONE, NIGHT = "Europe/Berlin", "2026-03-02T00:30:00+01:00"
VALUES = (
    f"timestamp'{NIGHT}' + make_dt_interval(id) as at", "date(at) as d", "'2026-03-02' as s", "1772407800 + id as n",
    "named_struct('at', at, 'on', d) as paid", "array(at) as times", "array(paid) as stops", "at as _timestamp",
)  # fmt: skip


def local(column):
    return F.from_utc_timestamp(column, ZONE)


REFUSED = {
    "to_date": lambda df: df.select(F.to_date("at")),
    "cast": lambda df: df.select(F.col("at").cast("date")),
    "year of a member": lambda df: df.select(F.year("paid.at")),
    "renamed": lambda df: df.withColumnRenamed("at", "t").select(F.date_trunc("day", "t")),
    "filter": lambda df: df.where((F.col("s") != "o'clock") & (F.hour("at") > 8)),
    "format": lambda df: df.select(F.date_format("at", "yyyy-MM-dd")),
    "exploded": lambda df: df.select(F.explode("stops").alias("stop")).select(F.to_date("stop.at")),
    "shifted": lambda df: df.select(F.to_date(F.col("at") + F.make_dt_interval(mins="n"))),
    "epoch": lambda df: df.select(F.to_date(F.timestamp_seconds("n"))),
    "case": lambda df: df.select(F.to_date(F.when(F.col("n") > 0, F.col("at")))),
    "transaction time": lambda df: df.select(F.to_date("_txn_time")),
}
ACCEPTED = {
    "converted": lambda df: df.select(F.to_date(local("at")), F.year(local("paid.at"))),
    "replaced": lambda df: df.withColumn("at", local("at")).select(F.to_date("at"), F.hour("at")),
    "hours": lambda df: df.select(F.date_trunc("hour", "at"), F.minute("at")),
    "dates and text": lambda df: df.select(F.year("d"), F.to_date("s"), F.month("paid.on")),
    "odd literals": lambda df: df.select(F.lit(":) `"), F.concat("s", F.lit("/* [\n"))),
    "iso text": lambda df: df.select(F.date_format("at", "yyyy-MM-dd'T'HH:mm:ssXXX")),
}


@pytest.fixture
def records(session):
    return session.range(1).selectExpr(*VALUES).withColumn("_txn_time", F.lit(NIGHT).cast("timestamp"))


def utc_day(df):
    return {SINK: df.withColumn("day", F.to_date("at"))}


def local_day(df):
    return {SINK: df.withColumn("day", F.to_date(F.from_utc_timestamp("at", "Europe/Berlin")))}


def daily(topic, transform):
    return spec_of(topic, transform, "at timestamp", [Append(SINK, columns="day date")], timezone=ZONE)


@pytest.mark.parametrize("case", [*REFUSED, *ACCEPTED])
def test_plans(session, case):
    schema = COLUMNS.replace(" not null", "").replace("on:", "`on`:")
    records = session.createDataFrame([], schema).withColumn("_txn_time", F.lit(NIGHT).cast("timestamp"))
    plan = QueryPlan.of([(REFUSED | ACCEPTED)[case](records)]).analyzed
    spec = spec_of("t", utc_day, COLUMNS, timezone=ZONE)
    assert plan and check_dates(spec.model_copy(update={"timezone": "UTC"}), plan) is None
    if case in ACCEPTED:
        assert check_dates(spec, plan) is None
    else:
        with pytest.raises(TransformError, match="in UTC, but"):
            check_dates(spec, plan)


@pytest.mark.slow
def test_a_run_is_refused_and_the_edit_gives_the_local_date(rig):
    topic, edit = rig.topic(), re.escape('to_date() to "at" in UTC') + '.*F.from_utc_timestamp."at", "Europe/Berlin"'
    rig.send(topic, b'{"at": "%s"}' % NIGHT.encode())
    with pytest.raises(TransformError, match=edit):
        testing.run(daily(topic, utc_day), [{"at": NIGHT}], spark=rig.spark)
    with pytest.raises(TransformError, match=edit):
        rig.run(daily(topic, utc_day), *rig.begin(daily(topic, utc_day), "load"))
    run(rig, daily(topic, local_day), "load", clears=1)
    assert query(rig, "select day from rows") == [(date(2026, 3, 2),)]


def test_edits_of_statements(records):
    edits = []
    for expression in UTC_DATES:
        written, in_zone, in_utc = re.findall(r"(?:computes|rite) `(.*?)` (?:in UTC|and|to)", *errors(expression))
        edits += [(expression, expression.replace(written, in_utc), expression.replace(written, in_zone))]
    columns = (f"{each} as c{i}_{j}" for i, versions in enumerate(edits) for j, each in enumerate(versions))
    (row,) = records.alias("records").selectExpr(*columns).collect()
    assert row[::3] == row[1::3]
    assert row[:3] == (date(2026, 3, 1), date(2026, 3, 1), date(2026, 3, 2))
