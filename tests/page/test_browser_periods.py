"""Closed periods on the page, in Chromium."""

from contextlib import nullcontext
from datetime import UTC, datetime

import pytest
from playwright.sync_api import expect

from ratchet.testing import Sandbox

from .browsing import axe_of, settled, shot

pytestmark = pytest.mark.all

MODULE = """from datetime import timedelta
from ratchet import *
PIPELINE = Pipeline(
    name="days", source=Topic("days", value=Json("at timestamp not null")),
    sinks=[Append("days", columns="at timestamp")],
    timezone="Europe/Berlin", close=Periods("at", every="day", lateness=timedelta(hours=6)),
)
"""


def test_closed_and_stalled_periods(open_, ledger, more, monkeypatch):
    # Commit to the database that the page reads.
    monkeypatch.setattr("ratchet.testing.sandbox._database", nullcontext)
    (more / "days.py").write_text(MODULE)
    exec(MODULE, namespace := {})
    with Sandbox(namespace["PIPELINE"], ledger.url) as box:
        box.commit([{"at": "2025-03-30T12:00:00Z"}])
        box.close_periods(datetime(2025, 3, 31, 4, tzinfo=UTC))
        page = settled(open_("/ratchet/#/"))
        row = page.get_by_role("row").filter(has_text="days")
        expect(row).to_contain_text("Closing periods is overdue")
        row.get_by_role("link", name="days").click()
        expect(page).to_have_title("days – Pipelines")
        expect(page.locator(".stats").first).to_contain_text("Closed until2025-03-31 00:00Europe/Berlin")
        notice = page.get_by_text("has been stalled since 2025-04-01 06:00")
        expect(notice).to_be_visible()
        assert axe_of(page) == 0
        shot(page, "periods")
        box.close_periods(datetime.now(UTC))
        expect(notice).to_be_hidden()
