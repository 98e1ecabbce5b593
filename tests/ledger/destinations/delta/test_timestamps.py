"""Timestamps that Spark has stored as INT96 survive when their file is rewritten."""

from datetime import UTC, datetime

import pyarrow as pa
import pytest
from deltalake import write_deltalake

from ratchet.destinations.delta_lake import client
from ratchet.operate.delivery.destinations import How
from ratchet.operate.delivery.repair import repair
from tests.ledger.destinations.direct import DeltaHome
from tests.ledger.destinations.filtered import LAST_TIMESTAMP, FilteredPipeline
from tests.ledger.destinations.spark_log import compact_like_spark

EARLY = datetime(1600, 1, 1, tzinfo=UTC)
in_directory = pytest.mark.parametrize("where", ["directory"], indirect=True)


def compacted(ledger, log, where, mode: str, kind: str, value: object, **options) -> FilteredPipeline:
    """Two transactions with two rows each, all of which have the value."""
    pipeline = FilteredPipeline(ledger, log, DeltaHome(where), f"ts {kind}", options, mode=mode).migrate()
    for _ in range(2):
        pipeline.run(lambda p, offset: [] if offset % 10 else [{"a": offset + p, "ts": value, "_deleted": False}])
    compact_like_spark(where.name, where.options)
    return pipeline


def stored(where) -> list:
    return where.delta().to_pyarrow_table()["ts"].to_pylist()


@pytest.mark.all
def test_a_deletion_keeps_other_keys(bare, log, where):
    pipeline = compacted(bare, log, where, "upsert", "timestamp", LAST_TIMESTAMP)
    pipeline.run(lambda partition, offset: [] if partition else [{"a": 0, "_deleted": True}])
    assert stored(where) == [LAST_TIMESTAMP] * 3


@pytest.mark.all
@in_directory
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("array<timestamp>", [None, EARLY]),
        ("struct<n: int, m: map<string, timestamp>>", {"n": 1, "m": [("until", LAST_TIMESTAMP)]}),
    ],
)
def test_a_replay_keeps_nested_timestamps(bare, log, where, kind, value):
    compacted(bare, log, where, "to", kind, value).run_again(1, lambda *_: [])
    assert stored(where) == [value] * 2


@pytest.mark.all
@in_directory
def test_a_rebuild_keeps_a_users_row(bare, log, where):
    pipeline = compacted(bare, log, where, "to", "timestamp", LAST_TIMESTAMP)
    write_deltalake(where.name, pa.table({"ts": [EARLY]}), mode="append", schema_mode="merge")
    compact_like_spark(where.name)
    pipeline.detach()
    pipeline.attach(How.ANEW)
    assert sorted(stored(where)) == [EARLY, *[LAST_TIMESTAMP] * 4]


@pytest.mark.all
@in_directory
@pytest.mark.parametrize(("value", "files"), [(EARLY, 4), (datetime(2261, 1, 1, tzinfo=UTC), 0)])
def test_repair_converts_only_files_that_need_it(bare, log, where, monkeypatch, value, files):
    monkeypatch.setattr(client, "_CONVERSIONS", 3)
    pipeline = compacted(bare, log, where, "into", "array<timestamp>", [value], partition_by="a")
    assert repair(bare, pipeline.spec, pipeline.opens).tables[0].files == files
    assert stored(where) == [[value]] * 4 and pipeline.faults() == []
