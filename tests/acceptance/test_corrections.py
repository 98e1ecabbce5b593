"""Through Airflow, a lake copy lags only behind arrivals, and a run survives the loss of its staging tables."""

import pytest
from deltalake import DeltaTable
from psycopg import sql

from tests.until import until

from .conftest import line_of

pytestmark = [pytest.mark.all, pytest.mark.timeout(900)]


@pytest.fixture
def lagging(whole):
    for line in line_of(whole, "lagging"):
        yield line
        line.pause(True)
        line.reparse()


def test_triggered_run_delivers_to_a_lagging_copy(lagging):
    def load(keys):
        lagging.publish(keys)
        until("a run has loaded them", lambda: lagging.reached() == lagging.end() and not lagging.active(), 180)

    def copied():
        return DeltaTable(lagging.holds / "lagging_lake").to_pyarrow_table().num_rows

    load(3)
    # A table of this size has a wait of only some seconds.
    lagging._ledger.execute("update ratchet.destinations set lags_until = lags_until + interval '10 min'")
    load(5)
    assert copied() == 3 and "its next delivery is at" in lagging.command("status", "lagging")
    assert len(lagging.asset_events("lagging_rows")) == 1
    assert lagging.ended(lagging.trigger()) == "success" and copied() == 5
    assert len(lagging.asset_events("lagging_rows")) == 2


def test_replay_by_mapped_tasks_survives_the_loss_of_its_stage(asked):
    asked.publish(5)
    run = asked.trigger()
    assert asked.ended(run) == "success"
    asked.multiply(10)
    asked.hold()
    asked.clear(run)
    asked.held()
    stages = asked._ledger.execute("select tablename from pg_tables where schemaname = 'ratchet_stage'").fetchall()
    for (table,) in stages:
        asked._ledger.execute(sql.SQL("truncate {}").format(sql.Identifier("ratchet_stage", table)))
    asked.release()
    assert asked.ended(run) == "success" and "PostgreSQL has lost its staged rows" in asked.last_log(run, "commit")
    values = asked._ledger.execute("select v from asked_rows where _txid = %s order by 1", [asked.head()])
    assert [v for (v,) in values] == [0, 10, 20, 30, 40]
