"""Airflow creates an asset, and its link to the alias, with the first event. Two commits can report that at once."""

import psycopg
import pytest

from tests.until import until

pytestmark = [pytest.mark.all, pytest.mark.timeout(900)]

ASSET = "x-ratchet://asked/sinks/asked_rows"
WAITING = """
select count(*) from pg_stat_activity
where wait_event_type = 'Lock' and (query ilike 'insert into asset%' or application_name = 'ratchet assets')
"""
EVENTS = "select source_run_id from asset_event e join asset a on a.id = e.asset_id where a.name = %s"
FORGET = {
    "new asset": "delete from asset where name = %s",
    "declared by a consumer": "delete from asset_alias_asset using asset a where a.id = asset_id and a.name = %s",
}


@pytest.mark.parametrize("case", FORGET)
def test_simultaneous_first_events(whole, asked, case):
    url = whole[0].database_url("airflow")
    with psycopg.connect(url, autocommit=True) as airflow:
        asked.publish(5)
        assert asked.ended(asked.trigger(), 300) == "success"
        assert airflow.execute(FORGET[case], [ASSET]).rowcount == 1
        with psycopg.connect(url) as delay:
            delay.execute("lock table asset_alias_asset in share mode")
            asked.publish(10)
            first = asked.trigger_held()
            asked.publish(20)
            second = asked.trigger()
            asked.task(second, "commit", "deferred")
            asked.release()
            until("both commits report their events", lambda: airflow.execute(WAITING).fetchone()[0] == 2, 120)
        assert [asked.ended(first), asked.ended(second)] == ["success", "success"]
        assert {(first,), (second,)} <= set(airflow.execute(EVENTS, [ASSET]))
    asked.is_whole()
