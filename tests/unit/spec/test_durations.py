"""A duration that is given as a number is refused, because its unit would be a guess."""

import re
from datetime import timedelta

import pytest

from ratchet import Append, Arrivals, Committer, Json, Periods, Pipeline, Topic
from ratchet.errors import SpecError

COLUMNS = "at timestamp not null"


def pipeline(**options):
    return Pipeline(name="p", source=Topic("p", value=Json(COLUMNS)), sinks=[Append("r", columns=COLUMNS)], **options)


FIELDS = {
    "keep": lambda value: Append("r", columns=COLUMNS, keep=value),
    "every": lambda value: Periods("at", every=value, lateness=timedelta(0)),
    "lateness": lambda value: Periods("at", every="day", lateness=value),
    "max_wait": lambda value: Arrivals(max_wait=value),
    "timeout": lambda value: Committer("jobs.audit:record", timeout=value),
    "keep_deltas": lambda value: pipeline(keep_deltas=value),
    "dagrun_timeout": lambda value: pipeline(airflow={"dagrun_timeout": value}),
    "retry_delay": lambda value: pipeline(airflow={"default_args": {"retry_delay": value, "retries": 4}}),
}


@pytest.mark.parametrize("number", [60, 60.0])
@pytest.mark.parametrize("field", FIELDS)
def test_a_number_is_refused_with_the_edit_that_keeps_its_meaning(field, number):
    with pytest.raises(SpecError, match=f"{field}: {number} has no unit") as refusal:
        FIELDS[field](number)
    advised = eval(re.search(r"Write (timedelta\(.*?\))", str(refusal.value))[1])
    assert FIELDS[field](advised) == FIELDS[field](timedelta(minutes=1))


def test_zero_needs_no_unit():
    assert Arrivals(min_interval=0).min_interval == timedelta(0)
