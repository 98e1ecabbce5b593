"""Berlin days close through Airflow across both clock changes and two month-ends, with the totals of pandas."""

import pandas as pd
import pytest

from ratchet.ledger.connection import Ledger
from ratchet.operate.replays import release
from ratchet.spec.periods import PERIODS_DAG
from tests.until import until

from ..pipelines.daily_totals import LATENESS_FILE

pytestmark = [pytest.mark.all, pytest.mark.timeout(1800)]

NAME, REPORT = "daily_totals", "daily_report"


def receipts(first, last):
    """Return a record for every 20 minutes between two UTC times, and for the millisecond before it."""
    times = [time.value // 10**6 - early for time in pd.date_range(first, last, freq="20min") for early in (1, 0)]
    return [{"id": time, "amount": time % 997 + 1, "paid_at": time} for time in times]


def totals(records, days):
    frame = pd.DataFrame(records).drop_duplicates("id")
    day = pd.to_datetime(frame.paid_at, unit="ms", utc=True).dt.tz_convert("Europe/Berlin").dt.strftime("%F")
    return frame.amount.groupby(day).sum().filter(days).to_dict()


def next_report(job, now):
    """Make the days before `now` due, and return the result of the downstream run."""
    seen = max((each["event_id"] for each in job.returned(REPORT, "report")), default=0)
    draft = job.stack.home / "airflow" / f"{LATENESS_FILE}.new"
    draft.write_text(str((pd.Timestamp.now("UTC") - pd.Timestamp(now, tz="UTC")).total_seconds()))
    draft.replace(draft.with_suffix(""))
    job.pause(False, PERIODS_DAG)
    job._ok(job._http.post(f"/dags/{PERIODS_DAG}/dagRuns", json={"logical_date": None}))
    report, *_ = until(
        f"{REPORT} runs", lambda: [each for each in job.returned(REPORT, "report") if each["event_id"] > seen], 300
    )
    return report


def test_berlin_days_close_and_are_restated_by_name(deploy):
    job = deploy(NAME, report=REPORT)
    timely = receipts("2025-03-29", "2025-04-02") + receipts("2025-10-25", "2025-11-02")
    job.produce("receipts", timely + timely[::7])
    job.load()
    for now, first, last, end in (
        ("2025-03-30 22:01", "2025-03-29", "2025-03-30", "2025-03-30T22"),
        # 26 October has lasted 24 hours, and has one more.
        ("2025-10-26 22:01", "2025-03-31", "2025-10-25", "2025-10-25T22"),
        ("2025-10-31 23:01", "2025-10-26", "2025-10-31", "2025-10-31T23"),
    ):
        report, days = next_report(job, now), list(pd.date_range(first, last).strftime("%F"))
        assert (report["closed_periods"], report["closed_until"]) == (days, f"{end}:00:00+00:00")
        assert (report["totals"], report["restated_periods"]) == (totals(timely, days), [])

    # The first record of each pair is in the last millisecond of a day. Only 1 November is open.
    pairs = receipts("2025-03-30 22:00", "2025-03-30 22:00")[:1] + receipts("2025-10-31 23:00", "2025-10-31 23:00")
    delayed = [{**each, "id": -each["id"]} for each in pairs]
    job.produce("receipts", delayed)
    job.load()
    assert job.query("select count(*) from ratchet.dead_letters where pipeline = %s", NAME) == [(2,)]
    job.pause(True, PERIODS_DAG)
    with Ledger(job.stack.ledger_url) as ledger:
        release.ask(ledger, job.spec, None, None, "", "a producer outage", "operator", late=True)
    job.load()
    report, days = next_report(job, now), ["2025-03-30", "2025-10-31"]
    assert (report["restated_periods"], report["totals"]) == (days, totals(timely + delayed, days))
    assert job.faults() == []
