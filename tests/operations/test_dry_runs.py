"""Dry runs and recommendations in states that generated sequences reach only rarely."""

import pytest

from ratchet.operate.replays import release

from .dry_runs import dry_run_commands
from .machine import APPLIED, REFUSED, perform
from .periods import ClosingOperator
from .recommendations import status_text
from .records import BOTH_NAMES, RENAMED
from .servers import Servers
from .specs import AUDIT, DIRECT, EXPIRING
from .steps import Operator

STORE, COMMIT, PREPARE = "store_00", ("commit_records", (2, 2, 2)), ("die_before_commit", (2, 2, 2))
UNDELIVERED, DETACH = ("die_before_delivery", (2, 2, 2), 0), ("detach", STORE)
EVERY_COMMAND = {
    "migrate": [("deploy", [("Append", "Table"), ("Upsert", "DeltaLake")]), COMMIT, ("add_column", "sink_0")],
    "release": [COMMIT, ("acknowledge", 2), ("release", 2)],
    "replay": [("replay", 1), ("replay_day", 0), ("replay", 1, "wait"), ("cancel_replays",), COMMIT],
    "repartitioned": [("repartitioned",)],
    "void": [PREPARE, ("void", 4)],
    "pause-at": [("pause_at", 4)],
    "resume": [("resume",)],
    "skip-row": [UNDELIVERED, ("skip_row", STORE)],
    "detach": [DETACH],
    "attach": [("attach", STORE), ("attach_anew", STORE), ("attach_from_here", STORE)],
    "repair": [("repair",)],
    "optimize": [("optimize",)],
    "erase": [("erase", "sink_0", "Ana")],
    "prune": [("maintain",), ("compact",), ("prune",)],
    "accept-loss": [("delete_records", 0, 20), ("accept_loss",), ("add_sink", "First", None), ("accept_gap", "sink_2")],
    "drop": [("drop_and_recreate",)],
}


@pytest.fixture
def operator(postgres, tmp_path):
    with Operator(Servers(tmp_path, postgres.ledger_url), dry_runs=True) as started:
        yield started


def apply(operator, *steps):
    for step in steps:
        assert perform(operator, *step) != REFUSED, operator.trace[-2:]


def test_every_dry_run_has_joined():
    joined = {f"{name} --dry-run" for name in EVERY_COMMAND}
    assert joined == set(dry_run_commands()), "Call it through Operator._command, and add it to EVERY_COMMAND."


@pytest.mark.all
def test_every_dry_run_predicts_its_command(operator):
    for name, steps in EVERY_COMMAND.items():
        apply(operator, *steps)
        assert operator.compared[f"{name} --dry-run"], name
    assert operator.compared["previewed rows"] == 2


@pytest.mark.all
@pytest.mark.parametrize(("sink", "retention"), [("Upsert", "compact"), (EXPIRING, "expire")])
def test_attach_predicts_an_undeliverable_backlog(operator, sink, retention):
    apply(operator, ("deploy", [(sink, "Table")]), COMMIT, DETACH, COMMIT, (retention,))
    assert perform(operator, "attach", STORE) == REFUSED


@pytest.mark.all
@pytest.mark.parametrize("committer", [None, "Committer, not revisable"])
def test_accepted_loss_recommends_only_a_possible_replay(operator, committer):
    apply(operator, ("deploy", [("Append", None), (DIRECT, "Parquet files")], committer))
    apply(operator, UNDELIVERED, ("lose_unpublished_files", STORE))
    assert perform(operator, "attach", STORE) == REFUSED
    apply(operator, ("attach_from_here", STORE))


@pytest.mark.all
def test_repair_is_not_recommended_for_rows_with_different_columns(operator):
    apply(operator, ("deploy", [(DIRECT, "Parquet files"), ("Append", "Custom, not revisable")]), COMMIT, COMMIT)
    apply(operator, ("add_column", "sink_0"), ("release", 2, "die"), ("lose_unpublished_files", STORE))
    for txid in (1, 2):
        assert perform(operator, "replay", txid) == REFUSED
        assert ("only the lost files" in operator.trace[-1]) == (txid == 1)
    apply(operator, ("recover",))
    operator.check_verify()


@pytest.mark.all
def test_late_release_predicts_a_queued_release(postgres, tmp_path):
    with ClosingOperator(Servers(tmp_path, postgres.ledger_url), dry_runs=True) as operator:
        apply(operator, ("deploy", [("Append", None)]), COMMIT, COMMIT, COMMIT)
        (row,) = operator.query("select max(txid) from ratchet.dead_letters where error ^@ 'late'")
        release.ask(operator.ledger, operator.spec, row["max"], row["max"], "ate", *AUDIT)
        assert perform(operator, "release", row["max"], "wait", True) == REFUSED


@pytest.mark.all
@pytest.mark.parametrize("keeps_notes", [True, False])
def test_replay_after_a_field_was_renamed(operator, keeps_notes):
    apply(operator, ("deploy", [("Append", "Table")]), ("add_column", "sink_0"), COMMIT)
    apply(operator, ("rename_field", RENAMED), COMMIT)
    assert perform(operator, "replay_stale") == REFUSED and "from remark or note" in operator.trace[-1]
    if keeps_notes:
        apply(operator, ("rename_field", BOTH_NAMES))
    assert perform(operator, *(["replay_stale"] if keeps_notes else ["replay_with_loss", 1])) == APPLIED
    with_notes = operator.query("select distinct _txid from sink_0 where note is not null order by 1")
    assert [row["_txid"] for row in with_notes] == ([1, 2] if keeps_notes else [2])


@pytest.mark.all
def test_status_withdraws_the_advice_of_a_stopped_replay(operator):
    apply(operator, ("deploy", [("First", None)]), COMMIT, ("rename_field", RENAMED))
    assert perform(operator, "replay", 1) == REFUSED and "--from 1 --accept-loss" in status_text(operator)
    apply(operator, ("compact",))
    assert "can no longer be replayed, because the deltas were merged" in status_text(operator)
