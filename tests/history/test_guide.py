"""The backfill guide, with its own spec, records, commands and results."""

import json
import re
from datetime import datetime

import pytest

from ratchet.dev.stack import CHECKOUT
from tests.acceptance.followed import BLOCK
from tests.ledger.guides.example import Block

pytestmark = [pytest.mark.all, pytest.mark.timeout(1800)]


def blocks(language):
    page = (CHECKOUT / "docs/guides/backfill.md").read_text()
    return [text.removeprefix("ratchet ") for _, kind, _, text in BLOCK.findall(page) if kind == language]


def test_guide(project):
    fees = project("fees")
    (spec,), (records,) = blocks("python"), blocks("json")
    loaded, corrected, reverted = (Block("text", "", text).table()[1:] for text in blocks("text"))
    preview, backfill, replay, status = blocks("sh")
    dates = [datetime.fromisoformat(each) for each in re.findall(r"-date (\S+)", backfill)]

    def totals():
        return [[shop, str(fee)] for shop, fee in sorted(fees.query("select shop, fee_sum from shop_fees"))]

    fees.publish((line.encode(), datetime.fromisoformat(json.loads(line)["paid_at"])) for line in records.splitlines())
    fees.deploy(fees=spec)
    fees.load("fees", 3)
    assert totals() == loaded
    fees.delete_records()

    fees.deploy(fees=spec.replace("cents * 2", "cents * 3"))
    assert "100 → 150" in fees.ratchet(preview)
    assert totals() == loaded
    assert "paid_at" in fees.correct(*dates)
    assert totals() == corrected

    fees.deploy(fees=spec)
    fees.ratchet(replay)
    assert totals() == reverted
    assert "2026-02-27" in fees.ratchet(status)
