"""Rows that the owner deletes from a direct sink stay deleted, and the others stay verified."""

import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

from ratchet.errors import NotRevisable
from tests.ledger.destinations.direct import DirectPipeline, FilesHome, Home, IcebergHome


def delete(home: Home, value: int) -> None:
    if isinstance(home, FilesHome):
        for path in home.data_files():
            pq.write_table(pq.ParquetFile(path).read().filter(pc.field("a") != value), path)
    else:
        (home.loaded() if isinstance(home, IcebergHome) else home.where.delta()).delete(f"a = {value}")


@pytest.fixture
def erase(pipeline: DirectPipeline, ratchet, monkeypatch):
    monkeypatch.setattr("ratchet.spec.loading.load_pipeline", lambda _: pipeline.spec)
    monkeypatch.setattr("ratchet.commands.erase.opener", lambda _: pipeline.opens)
    return lambda *arguments: ratchet("erase", "line", *arguments, "--deleted", "--reason", "a request", "--yes")


@pytest.mark.all
@pytest.mark.parametrize(
    "home", ["delta", *(pytest.param(kind, marks=pytest.mark.all) for kind in ("files", "iceberg"))], indirect=True
)
def test_deletion_is_verified_and_never_replayed(pipeline: DirectPipeline, erase):
    pipeline.run()
    pipeline.run()
    delete(pipeline.home, 3)
    assert "Delete the rows there first" in erase("rows", "_txid=1,2")[2]
    assert "2 rows of transaction 1 would be recorded as erased" in erase("rows", "_txid=1", "--dry-run")[1]
    assert len(pipeline.faults()) == 1
    assert erase("rows", "_txid=1")[0] == 0 and pipeline.faults() == []
    with pytest.raises(NotRevisable, match="erased"):
        pipeline.replay(1)
    for value in (4, 15):
        delete(pipeline.home, value)
    assert len(pipeline.faults()) == 2
    assert "4 rows of 2 transactions" in erase("rows", "_txid=2,1")[1]
    pipeline.run()
    assert pipeline.faults() == [] and len(pipeline.rows()) == 54


@pytest.mark.all
@pytest.mark.parametrize("home", ["files"], indirect=True)
def test_only_published_transactions_are_accepted(pipeline: DirectPipeline, erase):
    pipeline.decide(pipeline.prepare())
    for sink, condition, message in [
        ("totals", "_txid=1", "no direct sink"),
        ("rows", "a=3", "List them as"),
        ("rows", "_txid=1,", "List them as"),
        ("rows", "_txid=7", "has committed no rows"),
        ("rows", "_txid=1", "has not published"),
    ]:
        status, _, error = erase(sink, condition)
        assert status and message in error
