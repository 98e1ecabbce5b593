from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest

from ratchet.operate.migrate import migrate

from ..pipelines import refunds

pytestmark = [pytest.mark.all, pytest.mark.timeout(1200)]

DAY = datetime(2025, 3, 5, tzinfo=UTC)
MERCHANTS = ("Café Zoë", "東京堂", "O'Neil", None)


def cents(number):
    return number * 37 % 10_000 - 500


def payments(numbers):
    return [{"payment_id": f"p{n}", "merchant": MERCHANTS[n % 4], "amount": cents(n) / 100} for n in numbers]


def check(job, count):
    expected = {
        (merchant, Decimal(sum(map(cents, range(first, count, 4)))) / 100, count // 4)
        for first, merchant in enumerate(MERCHANTS)
    }
    assert set(job.query("select merchant, amount_sum, payments from merchant_totals")) == expected
    assert job.faults() == []


def test_totals_are_exact_after_a_kill_and_a_backfill(deploy):
    job = deploy("payments")
    job.produce("payments", payments([*range(2000), *range(300)]), at=DAY + timedelta(hours=9))
    job.load()
    check(job, 2000)
    # The commit dies after it has merged the payments, and before it has written their totals.
    with job.killed_while_writing("merchant_totals"):
        job.produce("payments", payments(range(1700, 4000)), at=DAY + timedelta(days=1, hours=9))
    check(job, 4000)
    job.reprocess(DAY, DAY + timedelta(days=1))
    check(job, 4000)


def test_idle_run_fails_until_the_destination_has_recomputed_totals(deploy):
    job = deploy("refunds")
    job.produce("refunds", [{"id": n, "shop": n % 2, "cents": n} for n in range(4)])
    assert [job.load(), job.load()] == ["success", "success"]

    (job.stack.home / "airflow" / refunds.MARKER).touch()
    job.spec = refunds.SUMMED
    migrate(job.stack.ledger_url, [job.spec])
    assert job.load() == "failed"
    logs = "".join(path.read_text() for path in job.stack.home.glob("**/dag_id=refunds/*/task_id=begin/*.log"))
    assert "refund_report --anew" in logs and "RAT-605" in logs

    job.produce("refunds", [{"id": 4, "shop": 2, "cents": 9}])
    assert [job.load(), job.load()] == ["success", "success"]
    assert job.query("select shop, cents_sum, n from refund_report order by 1") == [(0, 2, 2), (1, 4, 2), (2, 9, 1)]
    assert job.faults() == []
