"""Deliveries follow a Delta table's retention properties, in every spelling that Spark accepts."""

import re
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

from ratchet.destinations.delta_lake.retention import FILE_RETENTION, LOG_RETENTION, respelled
from ratchet.operate.delivery.destinations import How
from ratchet.testing import Record
from ratchet.values.ignored_settings import WARNINGS
from tests.ledger.destinations.filtered import FilteredPipeline, inserted
from tests.ledger.destinations.histories import age_delta_table, commit, loaded, set_delta_properties, spec_of
from tests.ledger.destinations.upkeep import doctor_warnings, homes

in_delta = homes("delta")


@pytest.mark.all
@pytest.mark.parametrize(
    ("mode", "properties", "is_kept"),
    [
        ("to", {LOG_RETENTION: "365 days"}, True),
        ("into", {LOG_RETENTION: "INTERVAL 365 DAYS"}, True),
        ("upsert", {LOG_RETENTION: "interval 1 week 358 days"}, True),
        ("to", {"delta.enableExpiredLogCleanup": "FALSE"}, True),
        ("to", {LOG_RETENTION: "interval 35 days"}, False),
    ],
)
@in_delta
def test_every_kind_of_commit_follows_the_log_retention(postgres, home, mode, properties, is_kept):
    with loaded(postgres, home, 1, mode) as box:
        set_delta_properties(home, properties)
        home.where.delta().create_checkpoint()
        commits = age_delta_table(home, written=40)
        commit(box, 2)
        box.replay(1)
        # A floating-point column also changes the table's statistics property.
        box.deploy(spec_of(home, mode, "b string, x double"))
        box.commit([Record({"x": "NaN"}, key="3")])
    assert {path.exists() for path in commits[:-1]} == {is_kept}


@pytest.mark.slow
@in_delta
def test_claiming_and_rebuilding_a_table_keep_its_log(bare, log, home):
    columns = pa.schema({"a": pa.int64()})
    table = DeltaTable.create(home.where.name, columns, configuration={LOG_RETENTION: "52 weeks"})
    table.alter.set_table_description("Orders")
    table.create_checkpoint()
    commits = age_delta_table(home, written=40)
    pipeline = FilteredPipeline(bare, log, home, "b string", mode="to", options={}).migrate()
    pipeline.run(inserted)
    pipeline.detach()
    pipeline.attach(How.ANEW)
    assert all(path.exists() for path in commits)


@pytest.mark.all
@pytest.mark.parametrize("mode", ["to", "into"])
@in_delta
def test_checkpoints_list_removed_files_for_the_whole_retention(postgres, home, mode):
    with loaded(postgres, home, 1, mode) as box:
        box.replay(1)
        set_delta_properties(home, {FILE_RETENTION: "2 weeks", "delta.checkpointInterval": "1"})
        age_delta_table(home, written=20, removed=10)
        commit(box, 2)
    checkpoint = max(Path(home.where.name, "_delta_log").glob("*.checkpoint.parquet"))
    assert len(pq.read_table(checkpoint)["remove"].drop_null()) == 1
    assert home.where.delta().metadata().configuration[FILE_RETENTION] == "interval 14 days"


@pytest.mark.all
@pytest.mark.parametrize(
    ("mode", "name", "value", "problem"),
    [
        ("into", FILE_RETENTION, "47 hours", "lets VACUUM delete files that await their commit"),
        ("to", LOG_RETENTION, "365 days", "deletes no log entries"),
    ],
)
@in_delta
def test_deliveries_and_doctor_warn_until_the_advice_is_followed(
    bare, log, home, monkeypatch, mode, name, value, problem
):
    logged = []
    monkeypatch.setattr(WARNINGS, "report", logged.append)
    monkeypatch.setattr(WARNINGS, "remedies", {})
    pipeline = FilteredPipeline(bare, log, home, "b string", mode=mode).migrate()
    pipeline.run(inserted)
    set_delta_properties(home, {FILE_RETENTION: "interval 1 hour", name: value})
    assert problem in doctor_warnings(pipeline)
    pipeline.run(inserted)
    (message,) = logged
    assert problem in message and pipeline.faults() == []
    set_delta_properties(home, {name: re.search("property to '(.*?)'", message)[1]})
    assert doctor_warnings(pipeline) == ""


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (" INTERVAL 1 Week  12 hours", "interval 180 hours"),
        ("2 weeks -1 day", "interval 13 days"),
        ("1.5 seconds", "interval 1500000 microseconds"),
        ("interval 3 weeks", None),
        ("1 month 2 days", None),
        ("-1 day", None),
    ],
)
def test_respelling_keeps_the_duration(value, expected):
    assert respelled({FILE_RETENTION: value}, FILE_RETENTION) == expected
