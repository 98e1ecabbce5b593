"""Corrections of a pipeline without a schedule start promptly, without the maintenance DAG."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import psycopg
import pytest

from ratchet.airflow.replay_starter import REPLAYS_DAG
from tests.until import DEADLINE_FACTOR, until

from .line import Line

pytestmark = pytest.mark.timeout(300)

WAIT = """
    select t.opened_at - max(h.at) from ratchet.transactions t join ratchet.events h using (pipeline, txid)
    where t.pipeline = 'asked' and t.txid = %s and t.revision = 1 and h.at < t.opened_at group by t.opened_at
"""


@pytest.fixture
def watched(asked: Line, whole) -> Iterator[psycopg.Connection]:
    """A connection to the ledger, whose queue the triggerer is watching."""
    asked.pause(False, REPLAYS_DAG)
    asked.reparse()
    try:
        with psycopg.connect(whole[0].ledger_url, autocommit=True) as conn:
            session = "select from pg_stat_activity where application_name = 'ratchet queue'"
            until("the triggerer watches the queue", lambda: conn.execute(session).rowcount, 90)
            yield conn
        until("its runs have ended", lambda: not asked.active(REPLAYS_DAG))
    finally:
        asked.pause(True, REPLAYS_DAG)


@pytest.mark.all
def test_a_queued_replay_starts_within_ten_seconds(asked: Line, watched, record_property):
    asked.publish(10)
    assert asked.ended(asked.trigger()) == "success"
    txid = asked.head()
    before = asked.rows(txid)
    asked.multiply(2)
    asked.command("replay", "asked", f"--from={txid}", f"--to={txid}", "--reason=a test")
    until("the replay is committed", lambda: asked.states_of(txid) == ["COMMITTED"] * 2, 60)
    assert before and asked.rows(txid) == [row._replace(v=row.v * 2) for row in before]
    (wait,) = watched.execute(WAIT, [txid]).fetchone()
    record_property("seconds until the replay started", wait.total_seconds())
    assert wait < timedelta(seconds=10 * DEADLINE_FACTOR)


@pytest.mark.all
def test_backfill_without_a_schedule(asked: Line, watched):
    day = datetime(2025, 2, 3, tzinfo=UTC)
    asked.publish(10, at=day + timedelta(hours=12))
    assert asked.ended(asked.trigger()) == "success"
    txid, replay_runs = asked.head(), asked.runs("replay_")
    before = asked.rows(txid)
    asked.multiply(3)
    asked.backfill(day, day)
    assert before and asked.rows(txid) == [row._replace(v=row.v * 3) for row in before]
    assert not asked.runs("scheduled") and asked.runs("replay_") == replay_runs
