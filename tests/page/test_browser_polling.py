"""The Pipelines page with a slow or unreliable connection to the API server."""

import pytest
from playwright.sync_api import expect

from .browsing import settled, shot

pytestmark = pytest.mark.all

TIMELINE = "**/api/pipelines/line?*"
UNREADABLE = "The server's response was incomplete or not JSON."


def start_retry(page):
    page.get_by_role("button", name="Retry", exact=True).click()
    reason = page.get_by_label("Reason (saved")
    reason.fill("the cause is fixed")
    return reason


@pytest.mark.parametrize("body", ['{"status": {', "<html>Log in</html>"], ids=["truncated", "html"])
def test_unreadable_refresh_keeps_the_dialog_and_its_input(open_, line, body):
    page = settled(open_("/ratchet/#/line"))
    reason = start_retry(page)
    page.route(TIMELINE, lambda route: route.fulfill(body=body))
    expect(page.get_by_text(UNREADABLE).or_(page.get_by_text("Loading…"))).to_be_visible()
    assert reason.count() == 1
    shot(page, "unreadable-refresh")
    page.unroute(TIMELINE)
    expect(page.get_by_text(UNREADABLE)).to_have_count(0)
    expect(reason).to_have_value("the cause is fixed")


def test_unreadable_action_result_is_reported(open_, line):
    page = settled(open_("/ratchet/#/line"))
    reason = start_retry(page)
    page.route("**/moves/retry", lambda route: route.fulfill(body="{"), times=1)
    reason.press("Enter")
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text(UNREADABLE)


@pytest.mark.parametrize(("seconds", "requests"), [(10, 1), (65, 2)], ids=["slow", "hung"])
def test_polling_waits_a_minute_for_a_response(open_, line, seconds, requests):
    page, held = settled(open_("/ratchet/#/line/4")), []
    page.clock.install()
    page.route(TIMELINE, lambda route: held.append(route))
    page.get_by_role("link", name="Overview").click()
    while not held:
        page.wait_for_timeout(50)
    page.clock.fast_forward(seconds * 1000)
    while len(held) < requests:
        page.wait_for_timeout(50)
    held[requests - 1].continue_()
    expect(page.get_by_role("heading", name="Sinks")).to_be_visible()
