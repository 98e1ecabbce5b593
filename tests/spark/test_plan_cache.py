"""The heap of a Spark Connect server after jobs of a large project, which the `tests` package is."""

import re
import subprocess

import pytest

from ratchet import Append, Pipeline, Sql, Topic
from ratchet.spark.engine import session_for
from tests.formats.lines import Lines
from tests.until import until

from .rig import SINK, address

pytestmark = pytest.mark.all
JOBS, SINKS, KINDS = 6, (SINK, "copy"), ("none", "frames", "sql")


def live_functions(stack):
    """Count the Python functions that survive a garbage collection."""
    histogram = subprocess.check_output(["jcmd", str(stack.pids()["connect"]), "GC.class_histogram"], text=True)
    return int(re.search(r"(\d+) +\d+ +org.apache.spark.api.python.SimplePythonFunction$|\Z", histogram, re.M)[1] or 0)


def frames(records):
    return dict.fromkeys(SINKS, records)


@pytest.mark.parametrize(
    "transform", [None, address(frames), Sql(**dict.fromkeys(SINKS, "select line from records"))], ids=KINDS
)
def test_finished_jobs_leave_no_code_on_the_server(rig, spark_connect, transform):
    topic = rig.topic()
    rig.send(topic, *[b"text"] * (JOBS + 1))
    spec = Pipeline(
        name="p",
        source=Topic(topic, value=Lines("line string"), reader="spark"),
        transform=transform,
        sinks=[Append(name, columns="line string") for name in SINKS],
        slice_records=1,
        max_records=JOBS + 1,
    )

    def run(work):
        with session_for(spec, spark_connect.spark) as rig.spark:
            assert rig.run(spec, work).sinks[SINK].rows == 1

    first, *others = rig.begin(spec)
    assert len(others) == JOBS
    run(first)
    before = live_functions(spark_connect)
    for work in others:
        run(work)
    until("the server has dropped the plans", lambda: live_functions(spark_connect) < before + JOBS / 2, 10)
