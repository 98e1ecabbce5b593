"""A restatement names the periods that it may have changed, and no others."""

from contextlib import ExitStack
from datetime import timedelta

import pytest

from ratchet import Append, Files, First, Json, Periods, Topic
from ratchet.operate.deletion import erase, prune

from .sales import AUDIT, COLUMNS, Shop, at, pipeline, sale
from .test_gaps import attach, detach

pytestmark = pytest.mark.slow

DAILY = Periods("at", every="day", lateness=timedelta(0))
NOW = at(24 * 13)


def april(*days):
    return [sale(day, 24 * day + 12) for day in days]


def restated(shop):
    event = shop.close_periods(NOW)
    return event and event["restated_periods"] and [int(day[-2:]) for day in event["restated_periods"]]


@pytest.fixture
def load(postgres):
    """Three transactions have 3 and 6, 8, and 10 April, and the days up to the 12th are closed."""
    with ExitStack() as stack:

        def load(**changes):
            shop = stack.enter_context(Shop(pipeline(close=DAILY, **changes), postgres.ledger_url, deliver=True))
            for days in ((3, 6), (8,), (10,)):
                shop.commit(april(*days))
            assert shop.close_periods(NOW)["closed_periods"] == [f"2024-04-{day:02}" for day in range(3, 13)]
            return shop

        yield load


@pytest.mark.all
@pytest.mark.parametrize("event_time", [None, "sent"])
def test_causes(load, event_time):
    source = Topic("sales", value=Json(f"{COLUMNS}, sent timestamp from _timestamp"))
    shop = load(source=source, event_time=event_time)
    shop.replay(1)
    assert restated(shop) == [3, 6]
    shop.replay(2, april(5))
    assert restated(shop) == [5, 8]
    shop.replay(2)
    erase.erase(shop._ledger, shop.spec, "sales", {"id": "10"}, *AUDIT)
    assert restated(shop) == [5, 10]
    shop.replay(shop.commit([*april(2, 20), "broken"]))
    assert restated(shop) is None
    shop.release(4, late=True)
    assert restated(shop) == [2]
    shop.deploy(shop.spec.model_copy(update={"sinks": [*shop.spec.sinks, Append("more", columns=COLUMNS)]}))
    assert restated(shop) == list(range(2, 13))


@pytest.mark.all
def test_first_restates_only_the_duplicates_that_gain_or_lose_a_key(load):
    shop = load(sinks=[First("sales", key="id int", columns="at timestamp")])
    shop.replay(1)
    assert restated(shop) == [3, 6]
    for key, ids in ((10, [3, 6, 10]), (8, [3, 6, 8, 10])):
        shop.replay(2, [{**april(8)[0], "id": key}])
        assert (shop.ids(), restated(shop)) == (ids, [8, 10])
    shop.commit([{**april(1)[0], "id": 14}, *april(14)])
    shop.close_periods(at(24 * 20))
    shop.release(4, late=True)
    assert restated(shop) == [1, 14]


@pytest.mark.all
def test_pending_restatement_is_named_in_a_longer_calendar(load):
    shop = load()
    shop.replay(1)
    shop.deploy(pipeline(close=Periods("at", every="week", lateness=timedelta(0))))
    assert restated(shop) == [1]


@pytest.mark.all
def test_destination_that_missed_a_replay(load, tmp_path):
    lake = Files(str(tmp_path))
    shop = load(sinks=[Append("sales", columns=COLUMNS, to=lake)])
    detach(shop, lake)
    shop.replay(3, april(4))
    assert restated(shop) == [4, 10]
    attach(shop, lake)
    assert restated(shop) == [4, 10]


@pytest.mark.all
def test_restore_names_periods_that_only_lost_commits_had(load):
    shop = load()
    with shop.lost_in_a_restore():
        shop.release(shop.commit(april(1)), late=True)
        assert restated(shop) == [1]
    assert restated(shop) == list(range(1, 13))


def test_unknown_times_restate_all_periods(load, monkeypatch):
    shop = load(sinks=pipeline().sinks[:1], keep_deltas=timedelta(0))
    shop.query("update ratchet.slices set event_times = null where txid = 3")
    for days in (range(3, 13), [10]):
        shop.replay(3)
        assert restated(shop) == list(days)
    monkeypatch.setattr(prune, "KEPT", 1)
    prune.prune(shop._ledger, shop.spec, *AUDIT)
    erase.erase(shop._ledger, shop.spec, "sales", {"id": "6"}, *AUDIT)
    assert restated(shop) == list(range(3, 13))


@pytest.mark.all
def test_extreme_times_leave_only_the_range(load):
    shop = load()
    for time, start in (("1970-01-01T00:00:00+00:00",) * 2, ("0001-01-01T00:00:00Z", None)):
        txid = shop.commit([{"id": 1, "at": time}, {"id": 2, "at": "9999-12-31T23:59:59Z"}])
        shop.release(txid, late=True)
        shop.replay(txid)
        shop.deploy(pipeline(close=DAILY, sinks=[*shop.spec.sinks, Append(f"more_{txid}", columns=COLUMNS)]))
        event = shop.close_periods(NOW)
        assert (event["restated"], event["restated_periods"]) == ({"from": start, "until": NOW.isoformat()}, None)
