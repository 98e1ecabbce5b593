"""Short sequences with backfills and `replay --stale`, whose last step must have the given outcome."""

import pytest

from .machine import APPLIED, NO_EFFECT, perform
from .servers import Servers
from .specs import DIRECT
from .steps import Operator

BACKFILL = "backfill", (0, 1), (1, 0, 0)
SEQUENCES = {
    "shared transactions": (APPLIED, [BACKFILL]),
    "abandoned load": (APPLIED, [("die_before_commit", (0, 0, 1)), BACKFILL]),
    "abandoned replay": (APPLIED, [("replay", 1, "prepare"), BACKFILL]),
    "detached destination": (NO_EFFECT, [("detach", "store_00"), BACKFILL]),
    "compacted and stale": (NO_EFFECT, [("compact",), ("add_column", "sink_0"), BACKFILL]),
    "nothing stale": (NO_EFFECT, [("replay_stale",)]),
    "partly stale": (APPLIED, [("add_sink", "Append", None), ("replay", 2), ("replay_stale",)]),
}


@pytest.mark.all
@pytest.mark.parametrize("name", SEQUENCES)
def test_last_step_has_its_outcome(postgres, tmp_path, name):
    expected, steps = SEQUENCES[name]
    with Operator(Servers(tmp_path, postgres.ledger_url)) as operator:
        perform(operator, "deploy", [("Upsert", "Table"), (DIRECT, "Parquet files")])
        perform(operator, "group_commit", (2, 2, 1))
        outcomes = [perform(operator, *step) for step in steps]
        assert outcomes[-1] == expected, "\n".join(operator.trace)
        operator.check_verify()
