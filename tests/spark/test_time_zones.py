"""A job fails where Spark's rules for a zone that the transform names differ from Python's."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest
from pyspark.sql import functions as F

from ratchet import Append, Json, Pipeline, Sql, Topic, testing
from ratchet.errors import TransformError
from ratchet.spark.execution import value_guards
from ratchet.spec import zone_rules, zones

ZONE = "Europe/London"
WINTER, SUMMER = datetime(2020, 1, 15, 23, 30, tzinfo=UTC), datetime(2020, 7, 15, 23, 30, tzinfo=UTC)


@pytest.fixture
def without_summer_time(monkeypatch):
    """Give Python rules by which London has no summer time."""
    monkeypatch.setattr(zone_rules, "rules_of", lambda name: zones.rules_of("UTC" if name == ZONE else name))


def pipeline(transform, topic="t"):
    source = Topic(topic, value=Json("at timestamp, text string, millis bigint, paid struct<at: timestamp>"))
    transform = f"{__name__}:{transform.__name__}" if callable(transform) else transform
    return Pipeline(name="p", source=source, transform=transform, sinks=[Append("o", columns="day date")])


def day(expression):
    return Sql(o=f"select to_date({expression.replace('ZONE', repr(ZONE))}) as day from records")  # noqa: S608


def days(session, transform, *times):
    records = [
        {"at": at, "text": at[:16], "millis": int(time.timestamp()) * 1000, "paid": {"at": at}}
        for time in times
        for at in [time.isoformat(" ")]
    ]
    return [row["day"] for row in testing.run(pipeline(transform), records, spark=session)["o"]]


def replaced(df):
    df = df.withColumn("zone", F.lit(ZONE)).withColumn("at", F.from_utc_timestamp("at", F.col("zone")))
    return {"o": df.select(F.to_date("at").alias("day"))}


def joined(df):
    shifts = df.sparkSession.createDataFrame([(0,)], "shift bigint")
    local = F.from_utc_timestamp(F.timestamp_millis(F.col("millis") + F.col("shift")), ZONE)
    return {"o": df.crossJoin(shifts).select(F.to_date(local).alias("day"))}


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize(
    "transform",
    [
        day("from_utc_timestamp(at, ZONE)"),
        day("from_utc_timestamp(paid.at + interval 1 minute, ZONE)"),
        day("from_utc_timestamp(from_unixtime(millis / 1000), ZONE)"),
        day("from_utc_timestamp(at, case when text = 'east' then 'UTC' else ZONE end)"),
        day("to_utc_timestamp(to_timestamp(text, 'yyyy-MM-dd HH:mm'), ZONE)"),
        day("convert_timezone('UTC', ZONE, at)"),
        day("convert_timezone(ZONE, at)"),
        day("make_timestamp(year(at), month(at), day(at), 23, 30, 0, ZONE)"),
        replaced,
        joined,
    ],
)
def test_only_a_time_with_different_rules_fails(session, without_summer_time, transform):
    assert days(session, transform, WINTER) == [WINTER.date()]
    with pytest.raises(TransformError, match=f"offset 1: Spark and Python have different rules for {ZONE} at the time"):
        days(session, transform, WINTER, SUMMER)


def test_same_rules_load(session):
    assert days(session, day("from_utc_timestamp(at, ZONE)"), SUMMER) == [SUMMER.astimezone(ZoneInfo(ZONE)).date()]


@pytest.mark.slow
def test_time_that_cannot_be_read_fails(session, without_summer_time):
    with pytest.raises(TransformError, match="cannot read the time that the transform converts"):
        days(session, day("to_timestamp(text || ':00 ' || ZONE)"), WINTER)


@pytest.mark.slow
def test_spark_is_not_asked_about_a_zone_that_nothing_converts(session, monkeypatch):
    monkeypatch.setattr(value_guards, "utc_offsets", lambda *_: pytest.fail("Spark was asked"))
    assert days(session, day("if(text = ZONE, null, from_utc_timestamp(at, 'UTC'))"), SUMMER) == [SUMMER.date()]


@pytest.mark.slow
def test_job_fails_until_the_rules_agree(rig, without_summer_time, monkeypatch):
    spec = pipeline(replaced, rig.topic())
    rig.send(spec.source.name, b'{"at": "2020-07-15T23:30:00Z"}')
    (work,) = rig.begin(spec)
    with pytest.raises(TransformError, match="offset 0: .* Update the older rules"):
        rig.run(spec, work)
    monkeypatch.setattr(zone_rules, "rules_of", zones.rules_of)
    assert rig.run(spec, work).sinks["o"].rows == 1
