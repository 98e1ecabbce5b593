"""`ratchet repair` reports what it changes, and leaves other ledgers' tables alone."""

import pytest
from deltalake import CommitProperties, Transaction

from .filtered import FilteredPipeline, inserted
from .lake_readers import Filter, read_with_arrow
from .spark_log import compact_like_spark

in_delta = pytest.mark.parametrize("home", ["delta"], indirect=True)


@pytest.fixture
def pipeline(bare, log, home, monkeypatch) -> FilteredPipeline:
    pipeline = FilteredPipeline(bare, log, home, "b string, flag boolean").migrate()
    monkeypatch.setattr("ratchet.spec.loading.load_pipeline", lambda name: pipeline.spec)
    return pipeline


@pytest.mark.slow
@in_delta
def test_dry_run_repair_and_repetition(pipeline, home, ratchet):
    assert "no Delta Lake table has been written yet" in ratchet("repair", "line")[1]
    pipeline.run(inserted)
    compact_like_spark(home.where.name)
    home.where.delta().alter.set_table_properties({"delta.dataSkippingStatsColumns": "a,flag"})
    files = home.stored()
    assert "would correct the data skipping columns and 2 data files" in ratchet("repair", "line", "--dry-run")[1]
    assert home.stored() == files
    assert "corrected the data skipping columns and 2 data files" in ratchet("repair", "line")[1]
    assert "needs no correction" in ratchet("repair", "line")[1]
    assert pipeline.wrong_results(read_with_arrow, [Filter("flag", "=", True)]) == []


@pytest.mark.all
@in_delta
def test_an_unknown_marker_is_refused(pipeline, home, ratchet):
    pipeline.run(inserted)
    compact_like_spark(home.where.name)
    table, marker = home.where.delta(), CommitProperties(app_transactions=[Transaction("ratchet:line:rows", 9)])
    table.create_write_transaction([], "append", table.schema(), ["b"], commit_properties=marker)
    files = home.stored()
    status, _, error = ratchet("repair", "line")
    assert status == 1 and "RAT-603" in error and home.stored() == files


@pytest.mark.all
@pytest.mark.parametrize("home", ["files"], indirect=True)
def test_a_pipeline_without_a_delta_table_is_refused(pipeline, ratchet):
    status, _, error = ratchet("repair", "line")
    assert status == 1 and "has no Delta Lake table" in error
