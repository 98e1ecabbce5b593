"""Short sequences that have failed. The machine prints its steps in a form that can be added here."""

import pytest

from ratchet.errors import IllegalMove, SettingsError

from .machine import APPLIED, perform
from .servers import Servers
from .specs import DIRECT
from .steps import Operator

LOSS = [("die_before_delivery", (2, 2, 2), 0), ("lose_unpublished_files", "store_00")]
SEQUENCES = {
    "attach a custom store after a replay without it": [
        ("deploy", [("Append", "Custom, not revisable")]),
        ("commit_records", (2, 2, 2)),
        ("detach", "store_00"),
        ("replay", 1),
    ],
    "widen an existing table": [
        ("deploy", [("Append to existing", None)]),
        ("commit_records", (2, 2, 2)),
        ("widen_column",),
    ],
    "lost files of a compacted transaction": [
        ("deploy", [(DIRECT, "Parquet files"), ("First", None)]),
        *LOSS,
        ("detach", "store_00"),
        ("retire_sink", "sink_0"),
        ("resume",),
        ("compact",),
        ("redeclare_sink", "sink_0"),
    ],
    "lost work of a sink that is not revisable": [("deploy", [(DIRECT, "TwoPhase, not revisable")]), *LOSS],
    "lost files of a voided transaction": [
        ("deploy", [(DIRECT, "Parquet files")]),
        ("die_before_commit", (2, 2, 2)),
        ("void", 1),
        ("replay", 1, "die"),
        LOSS[1],
    ],
    "void while a direct sink is detached": [
        ("deploy", [(DIRECT, "Parquet files")]),
        ("die_before_commit", (1, 1, 1)),
        ("detach", "store_00"),
        ("void", 1),
        ("attach", "store_00"),
        ("commit_records", (1, 0, 0)),
    ],
    "lost files and a new column": [
        ("deploy", [("Append", None), (DIRECT, "Parquet files")], "Committer, not revisable"),
        *LOSS,
        ("add_column", "sink_1"),
    ],
    "attach while a retired sink's destination is behind": [
        ("deploy", [("Append", "Table"), ("Upsert", "Table")]),
        ("die_before_delivery", (2, 2, 2), 0),
        ("retire_sink", "sink_0"),
        ("attach_anew", "store_01"),
    ],
    "attach after compaction, while another destination fails": [
        ("deploy", [("Append", "Table"), ("Upsert", "Table")]),
        ("detach", "store_01"),
        ("commit_records", (2, 2, 2)),
        ("compact",),
        ("die_before_delivery", (2, 2, 2), 0),
        ("retire_sink", "sink_0"),
    ],
}


@pytest.mark.all
@pytest.mark.parametrize("name", SEQUENCES)
def test_sequence_recovers(postgres, tmp_path, name):
    with Operator(Servers(tmp_path, postgres.ledger_url)) as operator:
        for step in (*SEQUENCES[name], ("recover",)):
            perform(operator, *step)
        operator.check_verify()


@pytest.mark.all
def test_added_topic_recovers_from_a_compacted_backlog(postgres, kafka_properties, tmp_path):
    commit = "commit_records", (2, 2, 2)
    added = ("deploy", [("First", None)]), commit, ("add_destination", "sink_0", "KafkaTopic", False)
    with Operator(Servers(tmp_path, postgres.ledger_url, kafka=kafka_properties["bootstrap.servers"])) as operator:
        for step in (*added, commit, ("detach", "store_00"), commit, ("compact",), ("recover",)):
            perform(operator, *step)
        assert operator.db.links["store_00"].attached


@pytest.mark.all
@pytest.mark.parametrize("lake", ["DeltaLake", "Iceberg"])
def test_upkeep_and_pruning_spare_pending_work(postgres, tmp_path, lake):
    with Operator(Servers(tmp_path, postgres.ledger_url)) as operator:
        perform(operator, "deploy", [(DIRECT, lake), ("Upsert", lake)])
        commit = "commit_records", (2, 2, 2)
        undecided = commit, commit, ("die_before_commit", (2, 2, 2)), ("optimize",), ("auto_prune",)
        unpublished = commit, ("replay", 4, "die"), ("optimize",), ("auto_prune",)
        for step in (*undecided, *unpublished, commit, ("optimize",), ("auto_prune",)):
            assert perform(operator, *step) == APPLIED, step
        operator.check_verify()


@pytest.mark.all
def test_replay_of_a_file_from_which_delta_rs_deleted_rows(postgres, tmp_path):
    with Operator(Servers(tmp_path, postgres.ledger_url)) as operator:
        perform(operator, "deploy", [(DIRECT, "DeltaLake")])
        commit = "commit_records", (2, 2, 2)
        for step in (commit, commit, commit, ("optimize",), ("erase_deleted", "store_00", 2), ("replay", 1)):
            assert perform(operator, *step) == APPLIED, step
        operator.check_verify()


@pytest.mark.all
def test_erasure_in_a_removed_and_pruned_sink_names_a_remedy(postgres, tmp_path):
    with Operator(Servers(tmp_path, postgres.ledger_url)) as operator:
        perform(operator, "deploy", [("Append", None)])
        commit = "commit_records", (1, 1, 1)
        for step in (commit, ("rename_sink", "sink_0", None), commit, ("prune",)):
            assert perform(operator, *step) == APPLIED
        customer = operator.db.sinks["sink_0"].rows()[0].customer
        with pytest.raises(SettingsError, match="Declare the sink again"):
            operator.erase("sink_0", customer)
        perform(operator, "redeclare_sink", "sink_0")
        assert perform(operator, "erase", "sink_0", customer) == APPLIED
        operator.check_verify()


@pytest.mark.all
def test_erasure_reaches_revisable_destinations_and_stops_at_others(postgres, tmp_path):
    with Operator(Servers(tmp_path, postgres.ledger_url)) as operator:
        perform(operator, "deploy", [("Append", "Custom, not revisable")])
        commit = "commit_records", (2, 2, 2)
        for step in (("add_destination", "sink_0", "Custom"), commit, ("detach", "store_01"), commit):
            assert perform(operator, *step) == APPLIED, step
        customer = operator.db.sinks["sink_0"].rows()[-1].customer
        with pytest.raises(IllegalMove, match="is not revisable.*`ratchet detach "):
            operator.erase("sink_0", customer)
        erasure = ("detach", "store_00"), ("erase", "sink_0", customer), ("attach", "store_00"), ("attach", "store_01")
        for step in (*erasure, commit):
            assert perform(operator, *step) == APPLIED, step
        assert sorted(operator.stores["store_01"].rows()) == sorted(operator.db.sinks["sink_0"].rows())
        operator.check_verify()


@pytest.mark.all
def test_detaching_a_direct_sink_before_the_first_run_pauses(postgres, tmp_path):
    with Operator(Servers(tmp_path, postgres.ledger_url)) as operator:
        perform(operator, "deploy", [(DIRECT, "Parquet files")])
        perform(operator, "detach", "store_00")
        perform(operator, "commit_records", (1, 1, 1))
        assert operator.query("select last_txid, paused_behind from ratchet.pipelines") == [
            {"last_txid": 0, "paused_behind": 0}
        ]
        perform(operator, "attach", "store_00")
        assert perform(operator, "commit_records", (1, 1, 1)) == APPLIED
        operator.check_verify()
