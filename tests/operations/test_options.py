"""Grand totals, local periods, format options and a route's own start under operator commands."""

import pytest

from .keeping import KeepingOperator
from .kept_oracle import FOREVER
from .machine import APPLIED, REFUSED, perform
from .options import OPTION_CHECKS, LocalClosingOperator, StartingOperator, TotalsOperator
from .servers import Servers

pytestmark = pytest.mark.all

COMMIT, PREPARE = ("commit_records", (2, 2, 3)), ("die_before_commit", (1, 0, 3))


def apply(operator, *steps):
    for step in steps:
        assert perform(operator, *step) == APPLIED, operator.trace
    operator.check_verify()


def test_replays_respect_a_reloaded_and_widened_route(postgres, tmp_path):
    with StartingOperator(Servers(tmp_path, postgres.ledger_url), 1) as operator:
        apply(operator, ("deploy", [("Upsert", None)]), COMMIT, PREPARE, ("reload_route",), COMMIT, ("widen_route",))
        apply(operator, COMMIT, ("replay", 1), ("replay", 2), ("reload_route",), COMMIT, ("replay", 4))
        assert all(operator.compared[name] for name in OPTION_CHECKS)


def test_grand_total_after_a_void_and_of_an_empty_parent(postgres, tmp_path):
    with TotalsOperator(Servers(tmp_path, postgres.ledger_url)) as operator:
        apply(operator, ("deploy", [("First", None)]), PREPARE, ("void", 1))
        apply(operator, COMMIT, ("add_sink", "Upsert", None))
        assert operator.query("select amount_sum, n from sink_1_all") == [{"amount_sum": None, "n": 0}]


@pytest.mark.parametrize("salt", [0, 1])
def test_added_aggregate_is_partial_until_a_replay(postgres, tmp_path, salt):
    with TotalsOperator(Servers(tmp_path, postgres.ledger_url), salt, dry_runs=True) as operator:
        apply(operator, ("deploy", [("Append", None), ("Accumulate", None)]), COMMIT, PREPARE)
        assert operator.spec.sink("sink_1").of == ("records" if salt else None)
        assert perform(operator, "add_maximum", "sink_1", False) == REFUSED
        for step in [("add_maximum", "sink_1", True), COMMIT]:
            assert perform(operator, *step) == APPLIED, operator.trace
        assert any("amount_max" in fault for fault in operator.verify(set()))
        apply(operator, ("replay_stale",), ("add_sink", "Append", None), COMMIT)
        expected = operator.query("select city, max(amount) as amount_max from sink_0 group by 1 order by 1")
        assert operator.query("select city, amount_max from sink_1 order by 1") == expected


def test_local_times_and_replaced_nul_in_a_backfill(postgres, tmp_path):
    with KeepingOperator(Servers(tmp_path, postgres.ledger_url), 3) as operator:
        apply(operator, ("deploy", [("Append", None)]), ("keep_records", FOREVER), COMMIT, COMMIT, ("set_event_time",))
        apply(operator, ("backfill", (3,), (0, 0, 0)), ("replay", 1))
        assert operator.spec.source.value.names_timezone and operator.compared["backfills by event time"]


@pytest.mark.parametrize("salt", [0, 5, 10, 15])
def test_local_periods_close_and_are_restated(postgres, tmp_path, salt):
    with LocalClosingOperator(Servers(tmp_path, postgres.ledger_url), salt) as operator:
        apply(
            operator, ("deploy", [("First", None)]), COMMIT, COMMIT, COMMIT, ("release", 2, "run", True), ("replay", 1)
        )
        closings = operator.compared["closings"] + operator.compared["incomplete closings"]
        assert closings > 1 and operator.compared["restatements"]
