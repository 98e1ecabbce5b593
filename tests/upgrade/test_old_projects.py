"""The example projects of earlier releases run unchanged on the current package."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.upgrade.releases import FORMAT_1, FORMAT_2, LOCAL_SPARK, extract, python

PROJECT = ("dags", "plugins", "jobs", "include/pipelines")

DUMP_SPECS = """
import json
from datetime import timedelta
from ratchet.pipeline import *
from ratchet.specs import load_pipelines

COLUMNS = ("a smallint, b int not null, c BIGINT, d decimal(12, 2), e float, f double, g boolean, h string, "
           "i timestamp, j date, k binary")
every_argument = Pipeline(
    name="orders", description="Orders.", transform="jobs.orders:transform",
    source=Topic("orders", value=Json(COLUMNS), key="id bigint", tombstones="delete"),
    sinks=[
        Append("shop.orders", columns=COLUMNS),
        Accumulate("totals", key="h string", sum="d decimal(12,2)", min="j date", max="i timestamp", count="n"),
        Upsert("latest", key="id bigint", columns=COLUMNS),
    ],
    gates=[MaxDeadLetters(0.1), MaxChange("totals", 2), MaxChange("latest", 3, over=5), Condition("always", "true")],
    schedule="@daily", plan="interval", max_records=100, slice_records=10, max_in_flight=32, lease_seconds=5,
    timeout_seconds=60, max_failures=1, keep_deltas=timedelta(0), kafka="k", spark="s", ledger="l", tags=["shop"],
)
defaults = Pipeline(name="defaults", source=every_argument.source, sinks=every_argument.sinks, transform="jobs.x:f")
print(json.dumps([spec.model_dump(mode="json") for spec in (*load_pipelines().values(), every_argument, defaults)]))
"""

LOAD_FILES = """
import runpy
from glob import glob
from airflow.sdk import DAG

files = [file for folder in ("dags", "plugins", "jobs") for file in glob(f"{folder}/*.py")]
print(*sorted(value.dag_id for file in files for value in runpy.run_path(file).values() if isinstance(value, DAG)))
"""

RUN_TRANSFORMS = """
from ratchet.specs import load_pipeline
from ratchet.testing import Record, run

flight = dict(month=1, time_hour="2013-01-01T10:00:00Z", carrier="UA", tailnum="N1", origin="EWR", dest="IAH")
result = run(load_pipeline("flights"), [
    dict(flight, flight=1, minute=30, dep_delay=7),
    dict(flight, flight=2, minute=15, dep_delay=-2),
    dict(flight, flight=3, minute=45, dest="EWR"),
])
assert [(row["flight"], row["scheduled"].minute) for row in result["flights"]] == [(1, 30), (2, 15)], result
assert [(row["delay_sum"], row["departures"]) for row in result["delay_by_carrier_month"]] == [(5, 2)], result
assert [row["flight"] for row in result["last_flight"]] == [1], result
assert result.dead_letters == {2: "a flight from EWR to itself"}, result

planes = [Record({"seats": 1}, "N1"), Record({"seats": 2}, "N2"), Record(None, "N1"), Record({"seats": 3}, "N2")]
print([(row["tailnum"], row["seats"]) for row in run(load_pipeline("aircraft"), planes)["aircraft"]])
"""


def without_additions(new: Any, old: Any) -> Any:
    """Remove the keys that `old` does not have, at every level."""
    if isinstance(old, dict):
        return {key: without_additions(new[key], value) for key, value in old.items()}
    if isinstance(old, list):
        return [without_additions(*pair) for pair in zip(new, old, strict=True)]
    return new


@pytest.mark.slow
def test_format_1_specs_keep_their_values_and_defaults(tmp_path: Path) -> None:
    old = json.loads(python(extract(FORMAT_1, tmp_path / "release", "include"), "-c", DUMP_SPECS))
    new = json.loads(python(extract(FORMAT_1, tmp_path / "project", *PROJECT), "-c", DUMP_SPECS))
    assert [spec["name"] for spec in old] == ["aircraft", "flights", "orders", "defaults"]
    assert new != old, "both processes imported the same package"
    assert without_additions(new, old) == old


@pytest.mark.all
@pytest.mark.parametrize("release", [FORMAT_1, FORMAT_2])
def test_dag_files_plugins_and_jobs_load(release: str, tmp_path: Path) -> None:
    output = python(extract(release, tmp_path, *PROJECT), "-c", LOAD_FILES, AIRFLOW_HOME=str(tmp_path / "airflow"))
    assert output.splitlines()[-1] == "aircraft flights maintenance"


@pytest.mark.all
def test_format_1_transforms_give_the_expected_rows(tmp_path: Path) -> None:
    output = python(extract(FORMAT_1, tmp_path, *PROJECT), "-c", RUN_TRANSFORMS, **LOCAL_SPARK)
    assert output.splitlines()[-1] == "[('N2', 3)]"
