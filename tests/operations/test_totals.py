"""Totals under operator commands."""

import pytest

from .machine import REFUSED, perform, run_sequence
from .oracle import TOTALS
from .servers import Servers
from .steps import Operator

pytestmark = pytest.mark.all

COMMIT = ("commit_records", (2, 2, 2))
STEPS = [
    COMMIT,
    ("die_before_commit", (2, 2, 2)),
    ("void", 2),
    ("detach", "store_00"),
    ("group_commit", (2, 0, 1)),
    ("replay", 2),
    ("replay", 1),
    ("retire_sink", "sink_1"),
    COMMIT,
    ("redeclare_sink", "sink_1"),
    ("attach", "store_00"),
    ("die_before_delivery", (1, 0, 0), 0),
    ("maintain",),
    ("backfill", (0,), (1, 0, 2)),
    ("compact",),
    ("prune",),
    ("attach_anew", "store_00"),
    COMMIT,
]


@pytest.mark.parametrize(
    "kinds",
    [("Totals of Upsert", "DeltaLake"), ("Totals of First", "Iceberg"), ("Totals of First", "Table")],
    ids=" to ".join,
)
def test_commands(postgres, tmp_path, kinds):
    with Operator(Servers(tmp_path, postgres.ledger_url), 1, False) as operator:
        for step in [("deploy", [kinds]), *STEPS]:
            assert perform(operator, *step) != REFUSED, operator.trace
        operator.check_verify()


@pytest.mark.parametrize(("seed", "kind"), list(enumerate(TOTALS, 8)))
def test_generated_sequence(postgres, tmp_path, seed, kind):
    result = run_sequence(Servers(tmp_path, postgres.ledger_url), 30, seed, (kind, "Table"))
    assert not result.failure, str(result)
