"""Short sequences with kept records, which also find the injected bugs quickly."""

import pytest

from .keeping import KeepingOperator
from .kept_oracle import EXPIRED, FOREVER, OFF
from .machine import APPLIED, REFUSED, perform
from .servers import Servers
from .specs import DIRECT

pytestmark = pytest.mark.all

STORE, COMMIT, MAINTAIN = "store_00", ("commit_records", (2, 2, 2)), ("maintain_kept",)
KEEP, ERASE = ("keep_records", FOREVER), ("erase_records", {"_partition": "1", "_offset": "0"})


@pytest.fixture
def operator(postgres, tmp_path):
    with KeepingOperator(Servers(tmp_path, postgres.ledger_url)) as started:
        apply(started, ("deploy", [("Append", "Table"), ("Accumulate", None)]))
        yield started


def apply(operator, *steps):
    for step in steps:
        assert perform(operator, *step) == APPLIED, operator.trace[-2:]


def test_copy_outlives_kafka_and_compaction(operator):
    apply(operator, COMMIT, KEEP, COMMIT, ("maintain_kept", True), MAINTAIN, ("delete_records", 0, 4))
    perform(operator, "auto_prune")
    apply(operator, ("set_event_time",), ("backfill", (3,), (0, 0, 0)))
    assert operator.compared["replays without Kafka"] and operator.compared["backfills by event time"]


def test_erasure_waits_for_replay_and_delivery(operator):
    apply(operator, KEEP, COMMIT, ("detach", STORE))
    perform(operator, "replay", 1, "prepare")
    apply(operator, ERASE, ("keep_records", EXPIRED), MAINTAIN, COMMIT)
    perform(operator, "maintain")
    assert operator.oracle.holders() == [STORE]
    apply(operator, ("recover",))
    assert operator.compared["complete erasures"]


def test_erased_records_do_not_return_from_kafka(operator):
    apply(operator, KEEP, COMMIT, ERASE, ("run",), ("keep_records", OFF), ("prune_kept",), KEEP, MAINTAIN)
    assert perform(operator, "replay", 1) == REFUSED


def test_erasure_reaches_a_partial_copy(operator):
    apply(operator, ("commit_records", (0, 3, 1)), KEEP, ("maintain_kept", True), ("replay", 1), ERASE, ("recover",))
    assert operator.compared["complete erasures"]


def test_damaged_chunk_keeps_the_old_rows(operator):
    apply(operator, KEEP, COMMIT)
    for damage in ("flipped bit", "missing"):
        apply(operator, ("damage_chunk", 1, damage))
        assert perform(operator, "replay", 1) == REFUSED
        apply(operator, ("restore_chunk", 1))
    apply(operator, ("replay", 1))


def test_skipped_row_stays_a_gap_after_a_replay_with_the_same_values(operator):
    apply(operator, KEEP, ("die_before_delivery", (2, 2, 2), 0), ("skip_row", STORE), ("recover",), ("replay", 1))
    assert [(gap.subject, gap.cause, gap.txid) for gap in operator.reported_gaps()] == [(STORE, "skipped", 1)]


def test_erasure_from_a_sink_with_a_removed_column_needs_whole(postgres, tmp_path):
    with KeepingOperator(Servers(tmp_path, postgres.ledger_url)) as operator:
        apply(operator, ("deploy", [(DIRECT, "Parquet files"), ("Accumulate", None)]), KEEP, COMMIT)
        apply(operator, ("add_column", "sink_0"), COMMIT, ("revert_columns", "sink_0", 1), ERASE, ("run",))
        later = "erase_records", {"_partition": "1", "_offset": "2"}
        assert perform(operator, *later) == REFUSED and "--whole" in operator.trace[-1]
        apply(operator, (*later, True), ("recover",))
        assert operator.compared["whole erasures"] == 1 and operator.compared["complete erasures"]
