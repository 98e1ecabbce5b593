"""A duration that is given as a number keeps working, and gets a warning."""

import re
from datetime import timedelta

from typer.testing import CliRunner

from ratchet import Append, Arrivals, Committer, Json, Periods, Pipeline, Route, Topic
from ratchet.cli import app
from ratchet.operate.project.duration_warnings import duration_warnings
from ratchet.spec.hashing import plan_hash

COLUMNS = "at timestamp not null"


def pipeline(duration):
    return Pipeline(
        name="p",
        source=Topic("p", value=Json(COLUMNS)),
        sinks=[Append("r", columns=COLUMNS)],
        close=Periods("at", every=duration(3600), lateness=duration(15)),
        runs=Arrivals(max_wait=duration(0.5), min_interval=duration(0)),
        committers=[Committer("jobs.audit:record", timeout=duration(5))],
        keep_deltas=duration(31_536_000),
        airflow={"dagrun_timeout": duration(90), "default_args": {"retry_delay": duration(3), "retries": 4}},
    )


def test_each_number_is_reported():
    bare, explicit = pipeline(lambda number: number), pipeline(lambda number: timedelta(seconds=number))
    reported = " ".join(sorted(re.findall(r"p: (\S+) has no unit", " ".join(duration_warnings(bare)))))
    assert (
        reported == "dagrun_timeout=90 every=3600 keep_deltas=31536000 lateness=15 max_wait=0.5 retry_delay=3 timeout=5"
    )
    assert not list(duration_warnings(explicit))
    assert bare == explicit and plan_hash(bare) == plan_hash(explicit)


def test_validate_warns_once_with_routes(monkeypatch):
    routes = [Route(Topic(name, value=Json(COLUMNS)), sinks=[Append(name, columns=COLUMNS, keep=30)]) for name in "ab"]
    monkeypatch.setattr("ratchet.commands.validate.read_specs", lambda: ({"p": Pipeline(name="p", routes=routes)}, []))
    result = CliRunner().invoke(app, ["validate"])
    assert result.exit_code == 0 and result.output.count("keep=30 has no unit, and is read as seconds") == 1
