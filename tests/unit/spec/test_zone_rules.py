"""The periods in which two sets of rules for a time zone differ."""

from dataclasses import replace
from datetime import UTC, datetime

from ratchet import Append, Json, Pipeline, Sql, Topic
from ratchet.operate.doctor import time_zones
from ratchet.operate.doctor.finding import Severity, examine
from ratchet.spec.zone_rules import Disagreement, disagreements, zones_in
from ratchet.spec.zones import ZoneInfo

ZONE = "Europe/Berlin"


def unix(*fields):
    return int(datetime(*fields, tzinfo=UTC).timestamp())


def spark_with(start=0, stop=0, offset=0):
    """Return the rules of a Spark that has another offset in one period."""

    def offsets(zone, instants):
        usual = (datetime.fromtimestamp(each, ZoneInfo(zone)).utcoffset().total_seconds() for each in instants)
        return [offset if start <= at < stop else int(seconds) for at, seconds in zip(instants, usual, strict=True)]

    return offsets


def test_same_rules_agree():
    assert disagreements(ZONE, spark_with()) == []


def test_period_between_transitions_is_found_to_the_hour():
    start, stop = unix(2020, 5, 4, 7), unix(2020, 6, 9, 13)
    assert disagreements(ZONE, spark_with(start, stop, 3600)) == [Disagreement(start, stop, 3600, 7200)]


def test_transition_that_moved_by_an_hour_is_found():
    start, stop = unix(2020, 3, 29, 0), unix(2020, 3, 29, 1)
    assert disagreements(ZONE, spark_with(start, stop, 7200)) == [Disagreement(start, stop, 7200, 3600)]


def test_only_names_of_zones_are_found():
    text = "convert_timezone(UTC, America/Port-au-Prince, at#1), 'Etc/GMT+5', America/Atlantis, Japanese"
    assert zones_in(text) == {"America/Port-au-Prince", "Etc/GMT+5"}


def test_doctor_compares_a_zone_that_only_the_statement_names():
    spec = Pipeline(
        name="p",
        source=Topic("t", value=Json("at timestamp")),
        transform=Sql(o="select from_utc_timestamp(at, 'Asia/Tokyo') as at from records"),
        sinks=[Append("o", columns="at timestamp")],
    )
    (check,) = time_zones.checks([spec], spark_with(0, unix(2200, 1, 1)))
    (finding,) = examine([replace(check, needs=frozenset())])
    assert finding.severity is Severity.WARNING and "Asia/Tokyo" in finding.what
