"""Short sequences whose last step changes closed rows, which the operator requires to be restated."""

import pytest

from .machine import perform
from .periods import ClosingOperator
from .servers import Servers
from .specs import DIRECT

SEQUENCES = {
    "late release": [("release", 2, "run", True)],
    "backfill during a late release": [("release", 2, "prepare", True), ("backfill", (0, 1), (1, 0, 0))],
    "deletion after a prune": [("auto_prune",), ("erase_deleted", "store_00", 1)],
}


@pytest.mark.all
@pytest.mark.parametrize("name", SEQUENCES)
def test_change_is_restated(postgres, tmp_path, name):
    with ClosingOperator(Servers(tmp_path, postgres.ledger_url)) as operator:
        perform(operator, "deploy", [("First", None), (DIRECT, "DeltaLake")])
        for step in (("commit_records", (6, 1, 1)), ("commit_records", (1, 3, 3)), *SEQUENCES[name]):
            perform(operator, *step)
        assert operator.compared["restatements"], "\n".join(operator.trace)
        operator.check_verify()
