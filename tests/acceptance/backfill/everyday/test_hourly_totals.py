"""Hourly totals are exact and final through Airflow, and every change triggers a downstream DAG."""

from collections import defaultdict
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest

from ratchet.errors import NotMigrated
from ratchet.ledger.connection import Ledger
from ratchet.operate.migrate import migrate
from ratchet.operate.replays import release
from ratchet.spec.periods import PERIODS_DAG
from tests.until import until

from ..pipelines.hourly_totals import MARKER

pytestmark = [pytest.mark.all, pytest.mark.timeout(1800)]

NAME, REPORT, HOUR = "hourly_totals", "hourly_report", timedelta(hours=1)


def sales(start, count):
    times = [(start + timedelta(seconds=n * 37 % 7200)).isoformat() for n in range(count)]
    return [{"shop": f"shop {n % 3}", "amount": (n * 7 % 400 - 30) / 4, "sold_at": at} for n, at in enumerate(times)]


def check_totals(job, records):
    groups = defaultdict(list)
    for record in records:
        hour = datetime.fromisoformat(record["sold_at"]).replace(minute=0, second=0)
        groups[hour, record["shop"]].append(Decimal(record["amount"]))
    expected = sorted((*key, sum(amounts), len(amounts)) for key, amounts in groups.items())
    assert sorted(job.query("select hour, shop, amount_sum, sales from hourly_sales")) == expected


def wait_for_report(job, kind):
    """Wait for the downstream run that the newest event of this kind triggers, and return its result."""
    newest = "select id from ratchet.period_events where pipeline = %s and kind = %s order by id desc limit 1"
    with job.triggering(PERIODS_DAG):
        ((event_id,),) = until(f"the ledger has a {kind} event", lambda: job.query(newest, NAME, kind), 300)
        reports = until(
            f"the {kind} event triggers {REPORT}",
            lambda: [each for each in job.returned(REPORT, "report") if each["event_id"] >= event_id],
            300,
        )
    return min(reports, key=lambda each: each["event_id"])


def check_report(job, kind, records):
    report = wait_for_report(job, kind)
    assert report["closed" if kind == "close" else "restated"] and report["incomplete"] == []
    assert Decimal(report["total"]) == sum(Decimal(record["amount"]) for record in records)


def test_closed_hours_change_only_by_announced_restatements(deploy):
    job = deploy(NAME, report=REPORT)
    start = datetime.now(UTC).replace(minute=0, second=0, microsecond=0) - 5 * HOUR
    timely, late, still_open = sales(start, 600), sales(start, 40), sales(start + 7 * HOUR, 25)
    job.produce(NAME, timely[:300], at=start + HOUR / 2)
    job.load()
    with job.killed_while_writing("hourly_sales"):
        job.produce(NAME, timely[300:], at=start + HOUR / 2)
    check_totals(job, timely)

    # The topic is idle, so the hours close without another transaction.
    last_txid = "select last_txid from ratchet.pipelines where pipeline = %s"
    before = job.query(last_txid, NAME)
    job.pause(False, PERIODS_DAG)
    check_report(job, "close", timely)
    assert job.query(last_txid, NAME) == before

    job.produce(NAME, late + still_open, at=start + HOUR / 2)
    job.load()
    job.reprocess(start, start)
    check_report(job, "replay", timely)
    check_totals(job, timely + still_open)
    letters = "select count(*) from ratchet.dead_letters where pipeline = %s"
    assert job.query(letters, NAME) == [(len(late),)]

    with Ledger(job.stack.ledger_url) as ledger:
        release.ask(ledger, job.spec, None, None, "", "a producer outage", "operator", late=True)
    job.load()
    until("the late records are released", lambda: job.query(letters, NAME) == [(0,)], 300)
    check_report(job, "release", timely + late)
    job.reprocess(start, start)
    check_totals(job, timely + late + still_open)
    assert job.faults() == []
    confirmed = "select 1 from ratchet.periods where pipeline = %s and announced >= %s"
    until("an announcement is confirmed", lambda: job.query(confirmed, NAME, 1), 120)

    without_close = [job.spec.model_copy(update={"close": None})]
    with pytest.raises(NotMigrated, match="reopen=True"):
        migrate(job.stack.ledger_url, without_close)
    (job.stack.home / "airflow" / MARKER).touch()
    report = wait_for_report(job, "reopen")
    assert report["restated"] and report["closed_until"] is None
    with job.triggering(PERIODS_DAG):
        until("the reopening is confirmed", lambda: job.query(confirmed, NAME, report["event_id"]), 300)
    migrate(job.stack.ledger_url, without_close)
