"""The backfill guide, with its own spec, records, commands and results."""

import json
import re
from datetime import datetime

import pytest

from ratchet.dev.stack import CHECKOUT
from tests.acceptance.followed import BLOCK
from tests.ledger.guides.example import Block, blocks_of

pytestmark = [pytest.mark.all, pytest.mark.timeout(1800)]


def blocks(language):
    """Return the blocks of the worked example."""
    page = (CHECKOUT / "docs/guides/backfill.md").read_text().partition("\n## Which records are replayed\n")[0]
    return [text.removeprefix("ratchet ") for _, kind, _, text in BLOCK.findall(page) if kind == language]


def test_guide(project):
    fees = project("fees")
    (spec,), (records,) = blocks("python"), blocks("json")
    loaded, previewed, *later = blocks("text")
    loaded, corrected, dated, reverted = (Block("text", "", text).table()[1:] for text in (loaded, *later))
    preview, backfill, replay = blocks("sh")
    (status,) = blocks_of("backfill.md", "### See how far back you can correct")
    dates = [datetime.fromisoformat(each) for each in re.findall(r"-date (\S+)", backfill)]

    def totals():
        return [[shop, str(fee)] for shop, fee in sorted(fees.query("select shop, fee_sum from shop_fees"))]

    fees.publish((line.encode(), datetime.fromisoformat(json.loads(line)["paid_at"])) for line in records.splitlines())
    fees.deploy(fees=spec)
    fees.load("fees", 3)
    assert totals() == loaded
    fees.delete_records()

    fees.deploy(fees=spec.replace("cents * 2", "greatest(cents, 0) * 2"))
    assert fees.ratchet(preview).startswith(previewed)
    assert totals() == loaded
    assert "by paid_at: 2026-03-02" in fees.correct(*dates)
    assert totals() == corrected

    fees.deploy(fees=spec.replace("cents * 2 div 100", blocks("sql")[-1].strip()))
    with fees.triggering():
        fees.ratchet(replay)
    assert totals() == dated

    fees.deploy(fees=spec)
    with fees.triggering():
        fees.ratchet(replay)
    assert totals() == reverted
    assert "2026-02-27" in fees.ratchet(status.text.removeprefix("ratchet "))
