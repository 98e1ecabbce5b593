"""The heap of a Spark Connect server after jobs of a large project, which the `tests` package is."""

import re
import subprocess

import pytest

from ratchet.spark.engine import session_for
from tests.until import until

from .rig import SINK, spec_of
from .test_lanes import SINKS, frames, tables

pytestmark = pytest.mark.all
JOBS = 6


def live_functions(stack):
    """Count the Python functions of clients' plans that survive a garbage collection."""
    histogram = subprocess.check_output(["jcmd", str(stack.pids()["connect"]), "GC.class_histogram"], text=True)
    return int(re.search(r"(\d+) +\d+ +org.apache.spark.connect.proto.PythonUDF$", histogram, re.M)[1])


@pytest.mark.parametrize("transform", [frames, tables])
def test_finished_jobs_leave_no_code_on_the_server(rig, spark_connect, transform):
    topic = rig.topic()
    rig.send(topic, *[b'{"a": 1, "b": "x"}'] * (JOBS + 1))
    spec = spec_of(topic, transform, sinks=SINKS, slice_records=1, max_records=JOBS + 1)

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
