"""deltalake's Arrow reader, which trusts a file's statistics, finds every row."""

import pyarrow as pa
import pytest

from tests.ledger.destinations.filtered import FilteredPipeline, inserted, updated
from tests.ledger.destinations.lake_readers import Filter, read_with_arrow
from tests.ledger.destinations.spark_log import compact_like_spark

pytestmark = pytest.mark.parametrize("home", ["delta"], indirect=True)


@pytest.mark.all
@pytest.mark.parametrize("mode", ["into", pytest.param("to", marks=pytest.mark.all)])
def test_every_type(bare, log, home, mode):
    pipeline = FilteredPipeline(bare, log, home, mode=mode).migrate()
    pipeline.run(inserted)
    assert pipeline.wrong_results(read_with_arrow) == []
    still_skipped = pa.table(home.where.delta().get_add_actions())["max"].type.names
    assert {"a", "s", "day", "ts", "document", "unset", "_txid"} <= {*still_skipped}


@pytest.mark.all
def test_every_type_after_a_merge(bare, log, home):
    pipeline = FilteredPipeline(bare, log, home, mode="upsert").migrate()
    pipeline.run(inserted)
    pipeline.run(updated)
    assert pipeline.wrong_results(read_with_arrow) == []


def test_booleans_compacted_without_bounds(bare, log, home):
    pipeline = FilteredPipeline(bare, log, home, "b string, flag boolean", mode="to").migrate()
    pipeline.run(inserted)
    compact_like_spark(home.where.name)
    assert pipeline.wrong_results(read_with_arrow, [Filter("flag", "=", True), Filter("flag", "=", False)]) == []


@pytest.mark.all
@pytest.mark.parametrize("mode", ["into", "to"])
def test_an_added_column_is_null_in_older_files(bare, log, home, mode):
    pipeline = FilteredPipeline(bare, log, home, "b string", mode=mode).migrate()
    pipeline.run(lambda partition, offset: [{"a": offset, "b": "old"}])
    assert "delta.dataSkippingStatsColumns" not in home.where.delta().metadata().configuration
    pipeline.columns += ", big bigint"
    pipeline.migrate().run(inserted)
    assert pipeline.wrong_results(read_with_arrow, [Filter("big"), Filter("big", ">", 0)]) == []


@pytest.mark.all
def test_owners_statistics_columns_are_kept(bare, log, home):
    pipeline = FilteredPipeline(bare, log, home, "b string, x double, point struct<n: int, f: float>").migrate()
    pipeline.run(inserted)
    home.where.delta().alter.set_table_properties({"delta.dataSkippingStatsColumns": "a, `x`,point.n,`point`.`f`"})
    pipeline.run(inserted)
    assert home.where.delta().metadata().configuration["delta.dataSkippingStatsColumns"] == "a,point.n"
    assert pipeline.wrong_results(read_with_arrow, [Filter("x", ">", 2.0)]) == []
