"""Arrow, DuckDB and Spark filter lake tables correctly, also after Spark has compacted them."""

# ruff: noqa: S608 (the statements contain only the tests' own values)

import re
from functools import partial
from unittest.mock import patch

import pyarrow as pa
import pytest
from py4j.protocol import Py4JJavaError

from ratchet.destinations.delta_lake.client import DeltaLakeClient
from ratchet.dev.stack import CHECKOUT
from ratchet.operate.delivery.destinations import How

from .filtered import EVERY_FILTER, LAST_TIMESTAMP, LONG_DECIMAL, FilteredPipeline, corrected, inserted, updated
from .lake_readers import Filter, read_with_arrow, read_with_duckdb, started_spark
from .spark_log import as_logged, directory_of
from .upkeep import MAX_SNAPSHOTS, run_upkeep

pytestmark = [pytest.mark.all, pytest.mark.timeout(900)]
in_delta = pytest.mark.parametrize("home", ["delta"], indirect=True)
EVERY_ROW = Filter("a", ">", -1)
FEW_FILTERS = [
    EVERY_ROW,
    Filter("b", "=", "Zoë"),
    Filter("flag", "=", True),
    Filter("x", ">", 2.0),
    Filter("s", "=", "z" * 65),
    Filter("ts", "=", LAST_TIMESTAMP),
    Filter("amount", "=", LONG_DECIMAL),
]
"""For Spark, which needs about a second for each."""
MANY_FILTERS = [*FEW_FILTERS, *(each for each in EVERY_FILTER if each.comparison == "=")]


@pytest.fixture(scope="module")
def spark(tmp_path_factory):
    with started_spark(tmp_path_factory.mktemp("spark")) as session:
        yield session


@pytest.mark.parametrize("mode", ["into", "to", "upsert"])
@pytest.mark.parametrize("home", ["delta", "iceberg"], indirect=True)
def test_filters_before_and_after_compaction(bare, log, home, mode, spark):
    pipeline = FilteredPipeline(bare, log, home, mode=mode).migrate()

    def assert_readers_agree(arrow_filters=MANY_FILTERS, int96_unit: str = "ns") -> None:
        assert pipeline.wrong_results(partial(read_with_arrow, int96_unit=int96_unit), arrow_filters) == []
        assert pipeline.wrong_results(read_with_duckdb, MANY_FILTERS) == []
        assert pipeline.wrong_results(spark.read, FEW_FILTERS) == []

    pipeline.run(inserted)
    pipeline.run(inserted)
    assert_readers_agree()

    spark.compact(home)
    # Until ratchet has corrected Spark's Delta files, Arrow needs an option for the year 9999, and skips the files
    # whose highest string Spark could not shorten to a bound.
    assert_readers_agree([each for each in MANY_FILTERS if each.column != "highest"], int96_unit="us")
    assert pipeline.faults() == []

    pipeline.run(updated)
    pipeline.run_again(2, corrected)
    assert_readers_agree()
    assert pipeline.faults() == []


@in_delta
def test_rebuild_with_every_ascii_partition_value(bare, log, home, spark):
    values = ["é" + "".join(map(chr, range(start, start + 32))) for start in (1, 33, 65)] + ["{|}~\x7f🙂"]
    pipeline = FilteredPipeline(bare, log, home, "b string", mode="to").migrate()
    for _ in range(2):
        pipeline.run(lambda partition, offset: [{"a": offset, "b": values[offset % 4]}])
    spark.compact(home)
    logged = pa.table(home.where.delta().get_add_actions())["path"].to_pylist()
    assert {path.partition("part-")[0] for path in logged} == {as_logged(directory_of({"b": b})) for b in values}
    pipeline.detach()
    pipeline.attach(How.ANEW)
    for read in (read_with_arrow, read_with_duckdb, spark.read):
        assert pipeline.wrong_results(read, [EVERY_ROW]) == []


@in_delta
@pytest.mark.parametrize("has_log", [True, False], ids=["logged", "checkpointed"])
def test_a_relocated_file_keeps_its_deletion_vector(bare, log, home, spark, has_log):
    pipeline, name = (
        FilteredPipeline(bare, log, home, "b string, ts timestamp", mode="to").migrate(),
        spark.name_of(home),
    )
    pipeline.run(inserted)
    pipeline.run(inserted)
    spark.compact(home)
    spark.sql(f"alter table {name} set tblproperties (delta.enableDeletionVectors = true)")
    spark.sql(f"delete from {name} where a = 12")
    pipeline.written[2] = [row for row in pipeline.written[2] if row["a"] != 12]
    if not has_log:
        home.where.delta().alter.set_table_properties({"delta.logRetentionDuration": "interval 0 seconds"})
        home.where.delta().create_checkpoint()
        home.where.delta().cleanup_metadata()
    pipeline.run(updated)
    pipeline.run_again(3, corrected)
    assert pipeline.wrong_results(spark.read, [EVERY_ROW]) == []
    pipeline.run_again(1, corrected)
    assert pipeline.wrong_results(spark.read, [EVERY_ROW, Filter("ts", "=", LAST_TIMESTAMP)]) == []


@in_delta
def test_z_ordering_by_an_excluded_column(bare, log, home, spark):
    pipeline = FilteredPipeline(bare, log, home, "b string, x double").migrate()
    pipeline.run(inserted)
    statement = f"optimize {spark.name_of(home)} zorder by (x)"
    with pytest.raises(Py4JJavaError, match="DELTA_ZORDERING_ON_COLUMN_WITHOUT_STATS"):
        spark.sql(statement)
    spark.sql("set spark.databricks.delta.optimize.zorder.checkStatsCollection.enabled=false")
    spark.sql(statement)
    pipeline.run_again(1, corrected)
    assert pipeline.wrong_results(read_with_arrow, [EVERY_ROW, Filter("x", ">", 2.0)]) == []


@in_delta
def test_the_documented_statement_removes_duplicates(bare, log, home, spark):
    pipeline = FilteredPipeline(bare, log, home, "b string, x double").migrate()
    for _ in range(3):
        pipeline.run(inserted)
    spark.compact(home)
    with patch.object(DeltaLakeClient, "_relocate", return_value=False):
        pipeline.run_again(1, corrected)
    spark.compact(home)
    assert len(pipeline.faults()) == 3
    (statement,) = re.findall(
        r"```sql\n(.*?)```", (CHECKOUT / "docs/operations/repair-delta.md").read_text(), re.DOTALL
    )
    spark.sql(statement.replace("/lake/orders", home.where.name))
    pipeline.run_again(1, corrected)
    assert pipeline.faults() == pipeline.wrong_results(spark.read, [EVERY_ROW]) == []


@pytest.mark.parametrize("home", ["delta", "iceberg"], indirect=True)
def test_spark_reads_a_table_after_upkeep(bare, log, home, spark):
    pipeline = FilteredPipeline(bare, log, home, "b string, ts timestamp").migrate()
    pipeline.run(inserted)
    # Without a checkpoint, Spark has to parse the commit that ratchet wrote.
    with patch(MAX_SNAPSHOTS, 1), patch("deltalake.DeltaTable.create_checkpoint"):
        counts = run_upkeep(pipeline)
    assert counts.compacted_files or counts.expired_snapshots
    assert pipeline.wrong_results(spark.read, [EVERY_ROW, Filter("ts", "=", LAST_TIMESTAMP)]) == []
