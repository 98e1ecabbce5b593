"""Backfills of pipelines whose runs are started by arriving records."""

import shutil
from datetime import UTC, datetime, time

import pytest
from playwright.sync_api import sync_playwright

from tests.page.browsing import ACTION_TIMEOUT_MS
from tests.until import until

from .deployment import DAYS
from .forms import submit_backfill

pytestmark = [pytest.mark.all, pytest.mark.timeout(1800)]


def load(pipeline, days):
    """Let arrivals load six records of each day, in a transaction of their own."""
    for day in days:
        if day not in pipeline.history:
            pipeline.produce([datetime.combine(day, time(hour), pipeline.zone) for hour in (0, 1, 9, 15, 22, 23)])
            until("the day is loaded", lambda: len(pipeline.values()) == len(pipeline.history), 120)
    until("no run is active", lambda: not pipeline.active(), 120)


@pytest.mark.parametrize(
    ("name", "browser_zone", "factor"), [("live", "UTC", 2), ("live", "America/New_York", 3), ("both", "UTC", 4)]
)
def test_the_form_backfills_the_local_day(deployed, servers, name, browser_zone, factor):
    pipeline, day = deployed(name), DAYS[1]
    load(pipeline, DAYS[:3])
    others = [row for row in pipeline.values() if pipeline.history[row[0]] != day]
    pipeline.multiply(factor)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-sandbox"])
        page = browser.new_page(timezone_id=browser_zone, locale="en-US", viewport={"width": 1400, "height": 1100})
        page.set_default_timeout(ACTION_TIMEOUT_MS)
        page.goto(f"{servers.airflow_url}/dags/{name}")
        submit_backfill(page, day, day)
    run = pipeline.watch_backfill([day], factor)[day]
    assert f"{day} 00:00 until {DAYS[2]} 00:00 ({pipeline.zone}): complete" in run["note"]
    assert [row for row in pipeline.values() if pipeline.history[row[0]] != day] == others
    assert len(pipeline.runs("scheduled")) == (name == "both")


def test_records_arrive_while_backfill_runs_are_queued(deployed):
    pipeline = deployed("live")
    load(pipeline, DAYS[:3])
    pipeline.multiply(5)
    pipeline.hold_first_record(True)
    try:
        pipeline.start_backfill(pipeline.midnight(DAYS[0]), pipeline.midnight(DAYS[-1]), reprocess="completed")
        until("a replay is running", pipeline.unfinished)
        for _ in range(3):
            pipeline.produce([datetime.now(UTC)])
            until("the record is loaded", lambda: len(pipeline.values()) == len(pipeline.history), 30)
        assert len(pipeline.active(None, "queued")) >= len(DAYS) - 1
    finally:
        pipeline.hold_first_record(False)
    pipeline.watch_backfill(DAYS[:3], 5)
    until("no run is active", lambda: not pipeline.active(), 120)


def test_many_cleared_runs_finish_beside_arrivals(deployed):
    pipeline, days = deployed("live"), DAYS[:12]
    load(pipeline, days)
    ids = [pipeline.history.index(day) for day in days]
    txids = pipeline.query("select _txid from live_rows where id = any(%s) order by id", ids)
    runs = pipeline.query(
        "select run_id from ratchet.transactions where pipeline = 'live' and revision = 0 and txid = any(%s) "
        "order by txid",
        [txid for (txid,) in txids],
    )
    pipeline.multiply(6)
    with pipeline.live_traffic(seconds=15, records=1):
        for (run,) in runs:
            pipeline.clear(run)
        for (run,), day in zip(runs, days, strict=True):
            assert pipeline.ended(run, 300) == "success", pipeline.run(run)["note"]
            pipeline.check_day(day, 6, pipeline.run(run)["end_date"])
    until("every record is loaded", lambda: len(pipeline.values()) == len(pipeline.history), 120)
