"""docs/tutorial.md, followed to the letter, without the demo's pipelines and the browser."""

from __future__ import annotations

import re
from pathlib import Path

import psycopg
import pytest

from ratchet.dev.stack import CHECKOUT
from tests.adoption.installation import code_blocks, run
from tests.until import until

from .followed import followed, script, table

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def place(scratch: Path):
    with followed(scratch / "tutorial", scratch / "tutorial-stack") as place:
        yield place


@pytest.mark.all
def test_the_tutorial_works_as_it_is_written(place):
    said = place.run("tutorial.md", 560)

    assert "created ratchet_delta.public.payments" in said["4"]
    assert re.search(r"^1 passed", said["5"], re.MULTILINE)
    assert "payments: 3 rows" in said["5"] and "dead_letters: no rows" in said["5"]
    assert '"state":"success"' in said["6"] and "transaction 1 is COMMITTED" in said["6"]
    assert table(said["6"])[-3:] == [
        ["customer", "euros_sum", "payments", "_txid"],
        ["ada", "13.49", "2", "1"],
        ["bob", "27.60", "1", "1"],
    ]
    assert '"state":"failed"' in said["7"] and "raised KeyError: 'GBP'" in said["7"]
    assert "HALTED: payments is halted at transaction 2" in said["7"] and "RAT-501 TransformError" in said["7"]
    assert "transaction 2 would be VOIDED, skipping up to 2 records in " in said["7"]
    assert "nothing was changed" in said["7"]
    assert "transaction 2 is OPEN and can be retried" in said["8"]
    assert "no rate for GBP" in said["9"]
    assert "transaction 2: 1 of 1 dead letter would succeed" in said["9"]
    assert "queued a release of 1 dead letter of transaction 2" in said["9"]
    assert table(said["9"])[-3:] == [
        ["ada", "13.49", "2", "1"],
        ["bob", "32.60", "2", "2"],
        ["eve", "9.36", "1", "2"],
    ]
    assert "customer bob: euros_sum 32.60 → 32.90" in said["10"] and "32.90" in said["10"].splitlines()
    assert re.search(r"- spent: [^.]* changed", said["10"])
    assert "FAULT" not in said["11"] and "ok    recomputed transactions: 2 checked" in said["11"]


@pytest.mark.slow
def test_readme_backfill_on_embedded_servers(place):
    def shell(commands):
        path = f"{CHECKOUT / '.venv/bin'}:{place.env['PATH']}"
        run("bash", "-ec", commands, cwd=place.home, env=place.env | {"PATH": path}, timeout=300)

    def totals():
        with psycopg.connect(place.env["RATCHET_LEDGER_URL"]) as conn:
            return dict(conn.execute("select shop, fee_sum from shop_fees").fetchall())

    spec, backfill = code_blocks("../README.md", "## Load, then correct")
    file = place.home / "include/pipelines/fees.py"
    file.write_text(spec)
    shell(script(CHECKOUT / "docs/demo.md"))
    assert totals() == {"north": 40, "south": 100}

    file.write_text(spec.replace("cents * 2", "greatest(cents, 0) * 2"))
    shell(backfill)
    until("the fees are corrected", lambda: totals() == {"north": 60, "south": 100})
