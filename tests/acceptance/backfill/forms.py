"""Airflow's Backfill form."""

import re
from datetime import date
from typing import Any

from playwright.sync_api import Page

from tests.page.browsing import shot


def submit_backfill(page: Page, first: date, last: date) -> dict[str, Any]:
    """Backfill all runs of a daily DAG from its page, and return the request that the browser sent."""
    dialog = page.get_by_role("dialog")
    try:
        page.get_by_role("button", name="Trigger").first.click()
        page.get_by_text("Replay from (single runs only)").wait_for()
        shot(page, "trigger-form")
        page.get_by_text("Run this Dag for a range of dates").click()
        for field, day in enumerate((first, last)):
            control = page.get_by_test_id("datetime-input").nth(field)
            if control.get_attribute("type") == "datetime-local":
                # Airflow 3.2 uses the browser's own picker.
                control.fill(f"{day:%Y-%m-%d}T00:00")
                continue
            control.click()
            picker = page.get_by_placeholder("YYYY/MM/DD").filter(visible=True)
            picker.fill(f"{day:%Y/%m/%d}")
            page.get_by_text("Date Range", exact=True).click()
            picker.wait_for(state="hidden")
        dialog.get_by_text("All Runs", exact=True).click()
        page.get_by_text(re.compile(f"{(last - first).days + 1} runs? will be triggered")).wait_for()
        assert dialog.get_by_text("(single runs only)").count() == 4 and dialog.get_by_text("preview").count() == 0
    finally:
        shot(page, "backfill-form")
    with page.expect_response(lambda each: each.url.endswith("/backfills") and each.request.method == "POST") as sent:
        page.get_by_role("button", name="Run Backfill").click()
    assert sent.value.ok
    return sent.value.request.post_data_json
