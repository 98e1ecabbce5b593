"""Delta Lake and Iceberg tables that their owners change while Spark writes them directly."""

from __future__ import annotations

import random
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal

import pyarrow as pa
import pytest
from deltalake import DeltaTable, Field, TableFeatures, write_deltalake
from pyiceberg.expressions import EqualTo, IsNull
from pyiceberg.types import LongType, StringType

from ratchet.destinations import manifests
from ratchet.errors import DestinationRefused, Refused, StagedFilesUnusable
from ratchet.ledger.states import State
from ratchet.values.arrow import arrow_schema
from tests.ledger.destinations.direct import DirectPipeline, first, second
from tests.ledger.destinations.typed import SCALARS, cells

pytestmark = pytest.mark.invariant("I1", "I7")
in_delta = pytest.mark.parametrize("home", ["delta"], indirect=True)
in_iceberg = pytest.mark.parametrize(
    "home", ["iceberg", pytest.param("iceberg-rest", marks=pytest.mark.all)], indirect=True
)
in_lakes = pytest.mark.parametrize("home", ["delta", "iceberg"], indirect=True)


def after_next_check(monkeypatch, change) -> None:
    """Change the table once, between a publisher's check of the files and its commit."""
    load = manifests.load

    def load_and_change(*arguments):
        monkeypatch.setattr(manifests, "load", load)
        loaded = load(*arguments)
        change()
        return loaded

    monkeypatch.setattr(manifests, "load", load_and_change)


def repartition(home) -> None:
    with home.loaded().update_spec() as update:
        update.add_identity("b")


def drop_and_add(home) -> None:
    with home.loaded().update_schema() as update:
        update.delete_column("b")
    with home.loaded().update_schema() as update:
        update.add_column("b", StringType())


def overwrite_schema(home, **options) -> None:
    table = home.where.delta().to_pyarrow_table()
    write_deltalake(home.where.name, table, mode="overwrite", schema_mode="overwrite", **options)


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@in_lakes
def test_replay_during_compaction_keeps_no_old_row(pipeline: DirectPipeline, monkeypatch):
    pipeline.run()
    pipeline.run()
    begun = pipeline.replay(1)
    pipeline.decide(begun)
    after_next_check(monkeypatch, pipeline.home.compact)
    pipeline.commit(begun)
    pipeline.expect(begun, second)
    pipeline.assert_exact()


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@in_lakes
def test_a_replay_keeps_rows_that_users_inserted(pipeline: DirectPipeline):
    pipeline.run()
    own = pa.table({"a": [42]})
    if hasattr(pipeline.home, "loaded"):
        pipeline.home.loaded().append(own)
    else:
        write_deltalake(pipeline.home.where.name, own, mode="append", schema_mode="merge")
    pipeline.home.compact()
    pipeline.commit(pipeline.replay(1, lambda *_: []))
    assert pipeline.home.table()["a"].to_pylist() == [42] and pipeline.faults() == []


@pytest.mark.slow
@in_delta
def test_replay_finds_rows_without_statistics(pipeline: DirectPipeline):
    for _ in range(3):
        pipeline.run()
    pipeline.home.where.delta().alter.set_table_properties({"delta.dataSkippingNumIndexedCols": "1"})
    pipeline.home.compact()
    begun = pipeline.replay(2)
    pipeline.commit(begun)
    pipeline.expect(begun, second)
    pipeline.assert_exact()


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@in_iceberg
@pytest.mark.parametrize(
    ("change", "problem"), [(repartition, "partitioning was changed"), (drop_and_add, "was dropped")]
)
def test_outdated_iceberg_layout_is_rewritten(pipeline: DirectPipeline, change, problem):
    begun = pipeline.prepare()
    change(pipeline.home)
    with pytest.raises(Refused, match=problem):
        pipeline.commit(begun)
    pipeline.run()
    pipeline.assert_exact()
    assert len(pipeline.home.table("b = 'p1'")) == 6


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@in_iceberg
@pytest.mark.parametrize("change", [repartition, drop_and_add])
def test_layout_change_fails_the_commit(pipeline: DirectPipeline, monkeypatch, change):
    begun = pipeline.prepare()
    pipeline.decide(begun)
    after_next_check(monkeypatch, lambda: change(pipeline.home))
    with pytest.raises(StagedFilesUnusable, match="committed but not published"):
        pipeline.commit(begun)
    assert pipeline.rows() == []
    pipeline.detach()
    pipeline.commit(pipeline.replay(1, first))
    pipeline.attach()
    pipeline.expect(begun)
    pipeline.assert_exact()


@pytest.mark.slow
@in_lakes
def test_a_nullable_column_of_the_owner_fits(pipeline: DirectPipeline):
    begun = pipeline.prepare()
    if hasattr(pipeline.home, "loaded"):
        with pipeline.home.loaded().update_schema() as update:
            update.add_column("theirs", LongType())
    else:
        pipeline.home.where.delta().alter.add_columns(Field("theirs", "long"))
    pipeline.commit(begun)
    pipeline.expect(begun)
    pipeline.assert_exact()


@pytest.mark.slow
@in_delta
def test_outdated_delta_layout_is_rewritten(pipeline: DirectPipeline):
    pipeline.run()
    begun = pipeline.prepare()
    overwrite_schema(pipeline.home, partition_by=["b"])
    with pytest.raises(Refused, match="partitioning was changed"):
        pipeline.commit(begun)
    pipeline.run()
    pipeline.assert_exact()


@pytest.mark.slow
@in_delta
@pytest.mark.parametrize(
    ("change", "named"),
    [
        (lambda table: table.alter.add_constraint({"positive": "a >= 0"}), "CHECK constraints"),
        (
            lambda table: table.alter.add_feature(TableFeatures.DeletionVectors, allow_protocol_versions_increase=True),
            "deletionVectors",
        ),
    ],
)
def test_unchecked_delta_feature_is_refused(pipeline: DirectPipeline, change, named):
    begun = pipeline.prepare()
    change(pipeline.home.where.delta())
    with pytest.raises(DestinationRefused, match=f"uses {named}.*to="):
        pipeline.commit(begun)
    refused = pipeline.transaction(1)
    assert (refused.state, refused.failures) == (State.PREPARED, 1) and pipeline.rows() == []


@pytest.mark.slow
@in_delta
@pytest.mark.parametrize(
    ("field", "options", "problem"),
    [
        (pa.field("a", pa.int64()), {"configuration": {"delta.columnMapping.mode": "name"}}, "column mapping"),
        (pa.field("a", pa.int64(), nullable=False), {}, "column a is not nullable"),
        (pa.field("a", pa.int64(), metadata={"delta.generationExpression": "1"}), {}, "generated columns"),
        (pa.field("c", pa.int64()), {"partition_by": ["c"]}, "partitioned by c"),
    ],
)
def test_incompatible_delta_table_is_refused(pipeline: DirectPipeline, field, options, problem):
    DeltaTable.create(pipeline.home.where.name, pa.schema([field, ("b", pa.string())]), **options)
    with pytest.raises(DestinationRefused, match=problem):
        pipeline.prepare()
    assert pipeline.home.data_files() == set()


@pytest.mark.slow
@in_delta
def test_append_only_table_refuses_a_replay_early(pipeline: DirectPipeline):
    pipeline.settings = {"max_failures": 1}
    pipeline.run()
    pipeline.home.where.delta().alter.set_table_properties({"delta.appendOnly": "true"})
    with pytest.raises(DestinationRefused, match="append-only"):
        pipeline.commit(pipeline.replay(1))
    pipeline.run()
    pipeline.assert_exact()


@pytest.mark.all
@in_lakes
def test_statistics_never_hide_a_row_from_a_filter(bare, log, home):
    log.stable = {0: 12, 1: 12}
    pipeline = DirectPipeline(bare, log, home, SCALARS, settings={"max_records": 24, "slice_records": 2}).migrate()
    dice, schema = random.Random(3), arrow_schema(pipeline.spec.sinks[0].fields)
    rows = {(partition, offset): cells(dice) for partition in (0, 1) for offset in range(12)}
    pipeline.commit(pipeline.prepare(lambda *position: [rows[position]]))
    table = home.loaded() if hasattr(home, "loaded") else home.where.delta()
    for name in ("s", "l", "t", "da", "ts", "de", "dx"):
        values = [row[name] for row in rows.values()]
        for value in set(values) - {None}:
            if hasattr(home, "loaded"):
                matches = table.scan(EqualTo(name, value), selected_fields=(name,)).to_arrow()
            else:
                matches = home.table(f"{name} = {_literal(value, schema.field(name).type)}")
            assert len(matches) == values.count(value), (name, value)


def _literal(value: object, kind: pa.DataType) -> str:
    if isinstance(value, datetime):
        microseconds = (value - datetime(1970, 1, 1, tzinfo=UTC)) // timedelta(microseconds=1)
        return f"arrow_cast({microseconds}, 'Timestamp(Microsecond, Some(\"UTC\"))')"
    if isinstance(value, Decimal):
        return f"cast('{value:f}' as decimal({kind.precision}, {kind.scale}))"
    return f"date '{value}'" if isinstance(value, date) else f"'{value}'" if isinstance(value, str) else str(value)


@pytest.mark.all
@pytest.mark.parametrize("home", ["iceberg"], indirect=True)
def test_manifest_keeps_iceberg_partition_values(bare, log, home):
    log.stable = {0: 10, 1: 10}
    partition_by = ["b", "t", "day(ts)", "de", "bucket(4, l)", "truncate(2, y)", "da"]
    pipeline = DirectPipeline(bare, log, home, SCALARS, options={"partition_by": partition_by}).migrate()
    dice = random.Random(8)
    rows = {(partition, offset): cells(dice) for partition in (0, 1) for offset in range(10)}
    pipeline.commit(pipeline.prepare(lambda *position: [rows[position]]))
    table = home.loaded()
    for name in ("b", "t", "ts", "de", "l", "y", "da"):
        values = [row[name] for row in rows.values()]
        for value in set(values):
            condition = IsNull(name) if value is None else EqualTo(name, value)
            assert len(table.scan(condition, selected_fields=(name,)).to_arrow()) == values.count(value), (name, value)
    assert pipeline.faults() == []


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@in_lakes
def test_verify_reads_rows_and_not_paths(pipeline: DirectPipeline):
    for _ in range(3):
        pipeline.run()
    pipeline.home.compact()
    pipeline.assert_exact()
    rows = pipeline.home.table().to_pylist()
    changed = [
        {**row, "a": 5} if row["_txid"] == 1 else row for row in rows if (row["_txid"], row["_offset"]) != (3, 25)
    ]
    table = pa.Table.from_pylist(changed, pipeline.home.table().schema)
    if hasattr(pipeline.home, "loaded"):
        pipeline.home.loaded().overwrite(table.rename_columns({"_partition": "_source_partition"}))
    else:
        write_deltalake(pipeline.home.where.name, table, mode="overwrite")
    assert pipeline.faults() == [
        "rows: transaction 1 does not match the checksum in the ledger",
        "rows: transaction 3 has 18 rows, but the ledger records 20",
    ]
