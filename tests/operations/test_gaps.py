"""Short sequences with gaps. The literal results check the oracle as well as the product."""

import pytest

from .gaps import EVERY_SINK, Entry
from .interruptions import AFTER_WRITE, BEFORE_WRITE, COMMIT, KILL, RETENTION
from .machine import APPLIED, REFUSED, perform
from .periods import ClosingOperator
from .servers import Servers
from .specs import DIRECT
from .steps import Operator

pytestmark = pytest.mark.all
STORE, LOAD = "store_00", ("commit_records", (2, 2, 2))


@pytest.fixture
def operator(postgres, tmp_path):
    with Operator(Servers(tmp_path, postgres.ledger_url)) as started:
        yield started


def apply(operator, *steps):
    for step in steps:
        assert perform(operator, *step) == APPLIED, "\n".join(operator.trace)
    operator.check_verify()


@pytest.mark.parametrize("event", [COMMIT, KILL])
def test_interrupted_from_here_records_its_loss(operator, event):
    apply(operator, ("deploy", [(DIRECT, "Parquet files")]), LOAD, ("die_before_delivery", (2, 2, 2), 0))
    apply(operator, ("interrupt", AFTER_WRITE, event, "attach_from_here", STORE), LOAD)
    assert operator.reported_gaps() == {Entry(STORE, "lost_files", 2, True)}


def test_rebuild_catches_up_after_pruning(operator):
    apply(operator, ("deploy", [("Upsert", None)]), LOAD, ("add_destination", "sink_0", "Table"))
    apply(operator, ("interrupt", BEFORE_WRITE, RETENTION, "attach_anew", STORE))
    assert (operator.progress.head, operator.progress.pruned, operator.reported_gaps()) == (2, 1, set())


def test_gap_of_a_later_sink_survives_pruning(operator):
    apply(operator, ("deploy", [("Append", None)]), LOAD, LOAD, ("prune",))
    apply(operator, ("add_sink", "Accumulate", None), ("replay_stale",))
    assert operator.reported_gaps() == {Entry("sink_1", "added", 1, False, wrong=True)}
    apply(operator, ("accept_gap", "sink_1"))
    assert operator.reported_gaps() == {Entry("sink_1", "added", 1, True)}


def test_only_a_stale_replay_fills_an_accepted_gap(operator):
    apply(operator, ("deploy", [("Append", None)]), ("commit_records", (4, 4, 4)))
    apply(operator, ("add_sink", "Totals of Upsert", "Table"), ("release", 1))
    assert operator.reported_gaps() == {Entry("sink_1", "added", 1, False, wrong=True)}
    apply(operator, ("add_sink", "Upsert", "Table"), ("accept_gap", "sink_3"))
    operator.dry_runs = True
    apply(operator, ("replay", 1))
    assert operator.reported_gaps() == {Entry("sink_3", "added", 1, True)}
    apply(operator, ("replay_stale",))
    assert not operator.reported_gaps()


def test_partial_fill_of_an_accepted_gap_is_wrong(operator):
    apply(operator, ("deploy", [("Append", None)]), LOAD, LOAD, LOAD)
    apply(operator, ("add_sink", "Upsert", "Table"), ("accept_gap", "sink_1"), ("replay_stale", range(2, 3)))
    assert operator.reported_gaps() == {Entry("sink_1", "added", txid, False, wrong=True) for txid in (1, 3)}
    apply(operator, ("accept_gap", "sink_1"), ("replay", 2), ("replay_stale", range(3, 4)))
    assert operator.reported_gaps() == {Entry("sink_1", "added", 1, True)}


def test_loss_of_planned_and_unplanned_records(operator):
    apply(operator, ("deploy", [("Append", "Table")]), ("die_before_commit", (2, 2, 2)), ("abort", 1))
    apply(operator, ("delete_records", 0, 3))
    assert perform(operator, *LOAD) == REFUSED
    apply(operator, ("accept_loss",), LOAD, ("replay", 1), ("prune",))
    assert operator.db.lost == {(0, 0): 1, (0, 1): 1, (0, 2): 2}
    assert operator.reported_gaps() == {Entry(EVERY_SINK, "accepted_loss", txid, True) for txid in (1, 2)}


def test_catch_up_restates_an_incomplete_period(postgres, tmp_path):
    with ClosingOperator(Servers(tmp_path, postgres.ledger_url)) as operator:
        apply(operator, ("deploy", [("Append", "Table")]), ("detach", STORE), LOAD, ("attach", STORE))
        events = operator.query("select kind, incomplete from ratchet.period_events order by id")
        assert [tuple(each.values()) for each in events] == [("close", [1]), ("fill", [])]
        assert operator.compared["restatements of destinations"]
