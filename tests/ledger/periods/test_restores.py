"""A restore that loses announced events restates their periods."""

from datetime import UTC, datetime

import pytest

from ratchet.operate.periods import announcements, closing, restores

from .sales import HOURLY, at, pipeline, sale, span

pytestmark = pytest.mark.slow


def test_lost_closing_is_restated_under_a_new_uid(shop):
    with shop.lost_in_a_restore():
        lost = shop.close_periods(at(11.25))
        shop.commit([sale(3, 10.5)])
        assert shop.ids() == [1, 2]
    shop.commit()
    closing.advance(shop._ledger, shop.spec, shop._topic, at(11.25))
    repeated = announcements.pending(shop._ledger, "sales")
    assert {key for key in lost if lost[key] != repeated[key]} == {"event_uid"}
    # A task from before the restore must not confirm the new event of the same number.
    announcements.confirm(shop._ledger, "sales", lost["event_id"], lost["event_uid"])
    event = shop.close_periods(at(11.25))
    assert (shop.ids(), event["closed"], event["restated"]) == ([1, 2, 3], span(10, 11), span(None, 11))
    assert shop.close_periods(at(12.25))["restated"] is None


def test_reopened_periods_are_restated_at_once_and_when_they_close_again(shop):
    with shop.lost_in_a_restore():
        shop.close_periods(at(12.25))
        shop.commit([sale(3, 10.5)])
    event = shop.close_periods(at(11.25))
    assert (event["closed_until"], event["closed"], event["restated"]) == (at(10).isoformat(), None, span(None, 12))
    shop.commit()
    restated = [shop.close_periods(at(hour))["restated"] for hour in (11.25, 13.25, 14.25)]
    assert restated == [span(10, 11), span(11, 12), None]


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("has_uid", [True, False], ids=["current", "earlier release"])
def test_lost_late_release_is_restated_once(shop, has_uid):
    shop.commit([sale(3, 9)])
    with shop.lost_in_a_restore():
        shop.release(2, late=True)
        lost = shop.close_periods(at(10.25))
        if not has_uid:
            del lost["event_uid"]
        assert announcements.pending(shop._ledger, "sales", lost) is None
    event = announcements.pending(shop._ledger, "sales", lost)
    assert (shop.ids(), event["restated"]) == ([1, 2], span(None, 10))
    assert shop.close_periods(at(10.25)) == event
    assert shop.close_periods(at(10.25)) is None


def test_lost_reopening_is_restated(shop):
    with shop.lost_in_a_restore():
        shop.close_periods(at(12.25))
        shop.deploy(pipeline(close=HOURLY.model_copy(update={"reopen": True})))
        assert shop.close_periods(at(12.25))["closed_until"] is None
    assert shop.close_periods(at(12.25))["restated"] == span(None, 12)


def test_restore_that_loses_no_event_restates_nothing(shop):
    with shop.lost_in_a_restore():
        shop.commit([sale(3, 10.5), sale(4, 9)])
    shop.commit()
    assert (shop.close_periods(at(11.25))["restated"], shop.ids()) == (None, [1, 2, 3])


def test_operator_restates_every_period_that_can_have_closed(shop):
    due = HOURLY.due_until(datetime.now(UTC))
    restores.restate_all(shop._ledger, shop.spec)
    restated = shop.close_periods(at(10.25))["restated"]
    assert restated["from"] is None and due <= datetime.fromisoformat(restated["until"]) <= due + HOURLY.every
