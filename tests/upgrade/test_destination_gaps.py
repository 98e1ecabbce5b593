"""An upgrade derives the gaps of destinations from a ledger that the previous release has written."""

import re
from itertools import count

import pytest

from ratchet import Table
from ratchet.ledger import gaps, steps
from ratchet.ledger.connection import Ledger
from ratchet.operate.delivery.destinations import How
from ratchet.operate.verification.destinations import tally
from ratchet.values.endpoint import Endpoint
from tests.ledger.conftest import elsewhere as elsewhere
from tests.ledger.retention.sandbox import OperatedSandbox

from . import destination_history
from .destination_history import LATE, pipeline
from .releases import FORMAT_4, extract, python

ALWAYS = {("detached", "detached", (2, 3, 4), None), ("totals", "recomputed", (4,), None)}
AUDITED = {
    ("resumed", "detached", (3,), "ann"),
    ("resumed", "unknown", (1,), "upgrade"),
    ("skipping", "skipped", (3,), "ann"),
    ("lake", "lost_files", (3,), "ann"),
    ("retired", "lost_files", (3,), "ann"),
}
EXPECTED = {
    4: AUDITED | {("added", "added", (1,), None)},
    3: AUDITED | {("added", "unknown", (1,), "upgrade"), ("lake", "unknown", (1,), "upgrade")},
    1: {
        ("added", "unknown", (1,), "upgrade"),
        ("resumed", "unknown", (1, 2, 3), "upgrade"),
        ("skipping", "skipped", (3,), "upgrade"),
        ("lake", "unknown", (1, 2, 3), "upgrade"),
        ("retired", "lost_files", (3,), "upgrade"),
    },
}
"""The destination, cause, txids and acceptor of each gap, by the number of transactions that pruning has kept."""


def stored(ledger):
    with ledger.begin() as conn:
        return {
            (re.split("[:/]", gap.destination)[-1], gap.cause, tuple(gap.txids), gap.accepted and gap.accepted.who)
            for gap in gaps.of_pipelines(conn, ["shop"])
            if gap.destination
        }


@pytest.mark.all
@pytest.mark.parametrize("kept", EXPECTED)
def test_upgrade_records_destination_gaps(ledger_url, elsewhere, tmp_path, kept):
    tree = extract(FORMAT_4, tmp_path / "old", "include/ratchet")
    python(tree, destination_history.__file__, ledger_url, elsewhere.url, tmp_path, str(kept))
    spec = pipeline(tmp_path, LATE, sum="n bigint")
    box = OperatedSandbox(spec, deliver=True, endpoints={"w": Endpoint(elsewhere.url)})
    box.url, box._runs = ledger_url, count(100)
    with Ledger(ledger_url) as box._ledger:
        box.deploy(spec)
        assert stored(box.ledger) == ALWAYS | EXPECTED[kept]
        with box.ledger.begin() as conn:
            assert steps.unpublished(conn, "shop", abandoned=False) == []
        box.commit([{"id": number, "n": 1} for number in range(1, 6)])
        box.attach(Table("detached", database="w"), How.ON if kept > 1 else How.ANEW)
        assert elsewhere.ask("select array_agg(id order by id) from detached") == [([1, 2, 3, 4, 5],)]
        assert stored(box.ledger) == EXPECTED[kept] and box.verify() == []
        assert [fault for check in tally(box.ledger, box.spec, box._open) for fault in check.faults] == []
