"""examples/mirror.py through Airflow."""

from datetime import UTC, datetime, timedelta
from decimal import Decimal

import psycopg
import pytest

from tests.shop import HISTORY_VIEW, at, event

pytestmark = [pytest.mark.all, pytest.mark.timeout(1200)]


def test_mirror_is_exact_after_a_kill_and_a_backfill(deploy):
    job = deploy("mirror")
    day = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0) - timedelta(days=3)
    with psycopg.connect(job.stack.ledger_url) as conn:
        conn.execute(HISTORY_VIEW)

    def produce(events):
        values, keys = [each.value for each in events], [each.key for each in events]
        job.produce(events[0].topic, values, keys=keys, at=day + timedelta(hours=12))

    # The topic of the orders does not exist yet.
    produce([event("customers", "r", n, 10, name=f"Zoë {n}", city="Oslo") for n in range(100)])
    job.load()
    assert job.query("select count(*) from shop.customers") == [(100,)]
    with job.killed_while_writing("shop.customers"):
        produce([event("orders", "c", n, 15, customer=n % 100, total=n - 99.75) for n in range(300)])
        produce([event("orders", "d", n, 16) for n in range(200, 300)])
        produce([event("customers", "u", n, 20, name=f"Zoë {n}", city="東京") for n in range(100)])
        produce([event("customers", "d", n, 30) for n in range(80, 100)])

    def check():
        orders = job.query("select id, customer, total from shop.orders order by id")
        assert orders == [(n, n % 100, n - Decimal("99.75")) for n in range(200)]
        customers = job.query("select id, name, city from shop.customers order by id")
        assert customers == [(n, f"Zoë {n}", "東京") for n in range(80)]
        history = job.query("select id, city, valid_from, valid_to from shop.customer_history order by valid_from, id")
        assert history[:100] == [(n, "Oslo", at(10), at(20)) for n in range(100)]
        assert history[100:] == [(n, "東京", at(20), at(30) if n >= 80 else None) for n in range(100)]
        assert job.query("select count(*) from shop.customer_changes") == [(220,)]
        assert job.faults() == []

    check()
    job.reprocess(day, day)
    check()
