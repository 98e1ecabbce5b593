"""The conformance suites accept the examples, and reject plausible mistakes."""

import pytest

from examples import redis_counters, renamed_files
from examples.renamed_files import RenamedFiles
from ratchet import Accumulate, Append, Custom, TwoPhase, Upsert
from ratchet.testing import check_custom, check_two_phase

from .key_files import KeyFiles, key_files
from .readers import counters, json_lines


@pytest.fixture(autouse=True)
def without_fsync(monkeypatch):
    """Only processes are killed here."""
    monkeypatch.setattr(renamed_files, "sync", lambda *paths: None)


class MovesTheMarkerFirst(KeyFiles):
    def apply(self, at, to, batch):
        if self.mark() == at:
            self.move(at, to)
            self.put_all(to, batch)


class TrustsTheMarkerCheck(KeyFiles):
    def merge(self, old, row, step):
        return row


class ForgetsDeletedKeys(KeyFiles):
    def merge(self, old, row, step):
        return super().merge(old, row, step) if row["_txid"] else None


class ComparesTxids(KeyFiles):
    def merge(self, old, row, step):
        return old if old and (old["_txid"] or 0) >= (row["_txid"] or 99) else row


class SetsTheMarkerBlindly(KeyFiles):
    def move(self, at, to):
        self.update("marker", lambda old: [to.step, to.token])


class IgnoresTheRowsOfARebuild(KeyFiles):
    def apply(self, at, to, batch):
        super().apply(at, to, batch if at else [])


class PublishesByListing(RenamedFiles):
    def commit(self, at, to, handles):
        epochs = {handle.rsplit("-", 2)[0] for handle in handles}
        super().commit(at, to, [name for name in self.pending() if name.rsplit("-", 2)[0] in epochs])


class CannotResume(RenamedFiles):
    def commit(self, at, to, handles):
        if self.mark() == at:
            for name in handles:
                (self.directory / f"{name}.tmp").rename(self.directory / f"{name}.jsonl")
            super().commit(at, to, [])


class WritesInPlace(RenamedFiles):
    def pre_commit(self):
        (self.directory / f"{self.name}.jsonl").hardlink_to(self.directory / f"{self.name}.tmp")
        return self.name


def keyed(name, directory):
    return Upsert("rows", key="k string not null", columns="v int", to=Custom(f"{__name__}:{name}", f"{directory}/t"))


@pytest.mark.all
@pytest.mark.parametrize("total", [False, True])
def test_a_correct_key_value_store_passes(tmp_path, total):
    sink = keyed("KeyFiles", tmp_path)
    check_custom(Accumulate("total", count="n", to=sink.to) if total else sink, key_files)
    assert len(list(tmp_path.iterdir())) > 50


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@pytest.mark.parametrize(
    ("name", "scenario"),
    [
        ("ComparesTxids", "after a replay of transaction 1: the target lacks"),
        pytest.param(
            "MovesTheMarkerFirst", r"after a crash in the first commit at tests/participants/\w+.py, line \d+"
        ),
        pytest.param("TrustsTheMarkerCheck", "the first commit was suspended at", marks=pytest.mark.all),
        pytest.param("ForgetsDeletedKeys", "the first commit was suspended at", marks=pytest.mark.all),
        pytest.param("IgnoresTheRowsOfARebuild", "after a rebuild.* lacks the rows", marks=pytest.mark.all),
        pytest.param("SetsTheMarkerBlindly", "was suspended at .* the commit marker", marks=pytest.mark.all),
    ],
)
def test_a_wrong_custom_class_fails(tmp_path, name, scenario):
    with pytest.raises(AssertionError, match=scenario):
        check_custom(keyed(name, tmp_path), key_files)


def two_phase(reference, directory):
    return Append("notes", columns=renamed_files.COLUMNS, into=TwoPhase(reference, f"{directory}/t", revisable=True))


@pytest.mark.all
@pytest.mark.timeout(900)
def test_the_two_phase_example_passes(tmp_path):
    check_two_phase(two_phase("examples.renamed_files:RenamedFiles", tmp_path), json_lines)
    assert len(list(tmp_path.iterdir())) > 50


@pytest.mark.parametrize(
    ("name", "scenario"),
    [
        ("PublishesByListing", "after the first commit: .* should not have"),
        ("WritesInPlace", "after the start: .* should not have"),
        pytest.param("CannotResume", "after a crash in the first commit .* FileNotFoundError", marks=pytest.mark.all),
    ],
)
def test_a_wrong_two_phase_class_fails(tmp_path, name, scenario):
    with pytest.raises(AssertionError, match=scenario):
        check_two_phase(two_phase(f"{__name__}:{name}", tmp_path), json_lines)


@pytest.mark.all
def test_the_redis_example_passes(redis_server):
    client, endpoint = redis_server
    check_custom(redis_counters.PIPELINE.sinks[0], lambda prefix: counters(client, prefix), {"redis": endpoint})
    assert len(client.keys("views_*:marker")) > 30
