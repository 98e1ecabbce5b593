"""A load inside a user's DAG: the next task sees all records, and every change is announced with its dates."""

import os
import signal
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial

import pytest

from tests.background import repeating
from tests.until import until

from .conftest import line_of
from .runs import Runs

pytestmark = pytest.mark.timeout(3600)
TRIALS = int(os.environ.get("TRIALS", 1))


def day(number):
    return datetime(2025, 3, number, tzinfo=UTC)


@pytest.fixture
def dated(whole):
    for line in line_of(whole, "dated"):
        yield line
        line.pause(True)
        line.reparse()


@pytest.fixture
def single(whole):
    yield from line_of(whole, "single")


@contextmanager
def users_dag(whole, name):
    dag = Runs(name, whole[0].airflow_url)
    dag.find_dag()
    dag.pause(False)
    try:
        yield dag
    finally:
        dag.pause(True)


@pytest.mark.all
@pytest.mark.parametrize("name", ["after_trigger", "after_load"])
def test_report_sees_all_records_while_more_arrive(whole, dated, name):
    with users_dag(whole, name) as dag, repeating(partial(dated.publish, 5), 3):
        for trial in range(TRIALS):
            kills = trial % 6 == 0
            if kills:
                dated.hold()
            dated.publish(130 if trial % 3 == 0 else 35)
            end, run = dated.end(), dag.trigger()
            if kills:
                os.kill(dated.held(), signal.SIGKILL)
                dated.release()
            assert dag.ended(run, 400) == "success"
            offsets = dag.xcom(run, "report")["offsets"]
            assert len(offsets) >= end and offsets == list(range(len(offsets)))


@pytest.mark.slow
def test_operator_returns_the_changes_and_links_to_the_run(whole, dated):
    with users_dag(whole, "after_load") as dag:
        dated.ended(dated.trigger())
        dated.publish(5, at=day(20))
        run = dag.trigger()
        assert dag.ended(run) == "success"
        result = dag.xcom(run, "report")
        assert len(result["offsets"]) == dated.end()
        load = result["load"]
        assert (load["txids"], load["dates"]) == ([dated.head()], {"dated_rows": ["2025-03-20"]})
        assert dag.links(run, "load")["Pipeline run"].endswith(f"/dags/dated/runs/{load['run_id']}")


@pytest.mark.all
def test_operator_fails_with_the_cause_and_its_retry_starts_another_run(whole, dated):
    with users_dag(whole, "retried_load") as dag:
        dated.ended(dated.trigger())
        dated.publish(5)
        dated.command("pause-at", "dated", "--reason", "an audit")
        run = dag.trigger()
        dag.task(run, "load", "up_for_retry")
        dag.pause(True)
        dated.command("resume", "dated", "--reason", "it is over")
        dag.pause(False)
        assert dag.ended(run) == "success" and dated.reached() == dated.end()
        assert "an audit" in dag.log(run, "load") and dag.xcom(run, "load")["run_id"].endswith("_2")
        dated.pause(True)
        run = dag.trigger()
        assert dag.ended(run) == "failed" and "DAG is paused" in dag.log(run, "load")


@pytest.mark.all
def test_announced_dates_rebuild_what_a_full_rebuild_does(whole, dated):
    def by_day():
        days = {}
        for v, at in dated._ledger.execute("select v, at from dated_rows"):
            days.setdefault(at.astimezone(UTC).date().isoformat(), []).append(v)
        return {name: sorted(values) for name, values in days.items()}

    def is_rebuilt():
        """Rebuild only the dates of new events, as a downstream DAG would."""
        current = by_day()
        for event_id, extra in dated.asset_events("dated_rows").items():
            for name in () if event_id in seen else extra["dates"]:
                report[name] = current.get(name)
            seen.add(event_id)
        return {name: values for name, values in report.items() if values} == current

    dated.ended(dated.trigger())
    report, seen = by_day(), set(dated.asset_events("dated_rows"))
    for days in ((2, 3, 4), (5, 2)):
        for number in days:
            dated.publish(3, at=day(number))
        assert dated.ended(dated.trigger()) == "success" and is_rebuilt()

    dated.multiply(10)
    with users_dag(whole, "daily_load") as dag:
        until("the DAG's own run has ended", lambda: not dag.active())
        dag.backfill(day(2), day(3), reprocess="completed")
        results = [dag.xcom(run, "report")["load"]["dates"] for run in dag.runs("backfill__")]
    dated.multiply(1)
    assert results == [{"dated_rows": ["2025-03-02"]}, {"dated_rows": ["2025-03-03"]}]
    assert is_rebuilt() and [max(report[f"2025-03-0{number}"]) for number in (2, 3, 4)] == [20, 20, 2]

    # The first run's group commit includes the transaction of the second, which can no longer announce it.
    dated.publish(3, at=day(6))
    first = dated.trigger_held()
    dated.publish(3, at=day(7))
    second = dated.trigger()
    dated.task(second, "commit", "deferred")
    dated.mark_failed(second)
    dated.release()
    assert dated.ended(first) == "success"
    dated.command("erase", "dated", "dated_rows", "v=20", "--reason", "a request", "--yes")
    with dated.maintained(), dated.triggering():
        until("maintenance has announced the erasure", is_rebuilt, 180)
    assert "2025-03-07" in report and 20 not in report["2025-03-02"]


@pytest.mark.all
def test_ten_runs_at_once_all_end(single):
    single.publish(55)
    runs = [single.trigger() for _ in range(10)]
    for run in runs:
        assert single.ended(run, 400) == "success" and single.reached() == single.end()
