"""`ratchet verify` compares the rows in destinations with the ledger."""

from __future__ import annotations

import pytest

from ratchet import Files
from ratchet.destinations.postgres.client import PostgresClient as Outside
from ratchet.ledger.connection import Ledger
from ratchet.operate.delivery.destinations import How, attach, detach
from ratchet.operate.migrate import migrate
from ratchet.operate.verification.destinations import tally

from ..running import here
from .counting import counted, counts_agree
from .elsewhere import SENT, Elsewhere, revise, sent, without
from .icebergs import IcebergOf
from .lakes import LakeOf, Where
from .test_detach import ADDRESS
from .trees import FilesOf

ALL = f"{ADDRESS}: rows of transactions 1 to 2"


@pytest.mark.slow
def test_extra_and_missing_rows_are_reported(ledger, log, elsewhere):
    for run in ("a", "b"):
        sent(ledger, elsewhere, log, run)
    assert counted(ledger, SENT, elsewhere.opens) == {ALL: (40, [])}
    elsewhere.ask("delete from copied where _txid = 1 and _offset < 3")
    elsewhere.ask("insert into copied (a, _txid, _source, _partition, _offset, _n) values (1, 9, 1, 0, 0, 0)")
    # What is a person's own is none of ours.
    elsewhere.ask("alter table copied drop constraint copied_pkey")
    elsewhere.ask("alter table copied alter _txid drop not null, alter _source drop not null")
    elsewhere.ask("insert into copied (a, _partition, _offset, _n) values (1, 0, 0, 0)")
    gone = 20 - len(elsewhere.ask("select 1 from copied where _txid = 1"))
    faults = [
        f"{ADDRESS} has {20 - gone} rows of transaction 1, but the ledger has 20 committed",
        f"{ADDRESS} has 1 row of transaction 9, but the ledger has 0 committed",
    ]
    assert gone and counted(ledger, SENT, elsewhere.opens) == {ALL: (40, faults)}
    left_out = f"{ADDRESS}: rows of transactions 2 to 2; 1 to 1 are left out"
    assert counted(ledger, SENT, elsewhere.opens, since=2) == {left_out: (20, faults[1:])}


@pytest.mark.slow
def test_replay_replaces_the_expected_count(ledger, log, elsewhere):
    sent(ledger, elsewhere, log, "a")
    revise(ledger, elsewhere, log, "a", 1, drop=2)
    (found,) = counted(ledger, SENT, elsewhere.opens).values()
    assert found[0] < 20 and found[1] == []


@pytest.mark.slow
def test_rows_from_other_sources_are_ignored(ledger, log, elsewhere):
    sent(ledger, elsewhere, log, "a")
    detach(ledger, "line", ADDRESS, "moved", "me")
    assert counted(ledger, SENT, elsewhere.opens) == {f"{ADDRESS}: it is detached": (0, [])}
    without(ledger, log, "b")
    attach(ledger, SENT, ADDRESS, How.FROM_HERE, "back", "me", elsewhere.opens)
    sent(ledger, elsewhere, log, "c")
    assert counted(ledger, SENT, elsewhere.opens) == {f"{ADDRESS}: rows of transactions 1 to 3": (40, [])}


@pytest.mark.all
def test_new_destination_counts_from_its_start(bare, log, elsewhere):
    plain = SENT.model_copy(update={"sinks": [SENT.sinks[0].model_copy(update={"to": ()}), *SENT.sinks[1:]]})
    migrate(bare.url, [plain])
    sent(bare, elsewhere, log, "a", plain)
    migrate(bare.url, [SENT])
    assert counted(bare, SENT, elsewhere.opens) == {f"{ADDRESS}: nothing was sent yet": (0, [])}
    sent(bare, elsewhere, log, "b")
    only = f"{ADDRESS}: rows of transactions 2 to 2; 1 to 1 are left out"
    assert counted(bare, SENT, elsewhere.opens) == {only: (20, [])}


@pytest.mark.slow
def test_outage_is_a_fault_but_lag_is_not(ledger, log, elsewhere):
    sent(ledger, elsewhere, log, "a")
    away = Elsewhere(f"{elsewhere.url}_that_is_away")
    ((_, (rows, faults)),) = counted(ledger, SENT, away.opens).items()
    assert rows == 0 and len(faults) == 1 and faults[0].startswith("line: rows: warehouse:copied: ")
    without(ledger, log, "b")
    assert counted(ledger, SENT, elsewhere.opens) == {ALL: (20, [])}


@pytest.fixture
def only_counts(monkeypatch):
    """Make the destination behave like an extension that implements `counted` but has no reader."""
    monkeypatch.delattr(Outside, "open_reader")


@pytest.mark.slow
def test_concurrent_delivery_is_counted(ledger, log, elsewhere, monkeypatch, only_counts):
    sent(ledger, elsewhere, log, "a")
    count, runs = Outside.counted, iter("bc")

    def counts(self):
        found = count(self)
        for run in runs:
            sent(ledger, elsewhere, log, run)
            break
        return found

    monkeypatch.setattr(Outside, "counted", counts)
    assert counted(ledger, SENT, elsewhere.opens) == {f"{ADDRESS}: rows of transactions 1 to 3": (60, [])}


@pytest.mark.slow
def test_busy_destination_is_a_fault(ledger, log, elsewhere, monkeypatch, only_counts):
    sent(ledger, elsewhere, log, "a")
    count, runs = Outside.counted, iter("bcdefgh")
    monkeypatch.setattr(Outside, "counted", lambda self: (count(self), sent(ledger, elsewhere, log, next(runs)))[0])
    monkeypatch.setattr("ratchet.operate.verification.pinning.WAIT_SECONDS", 0)
    said = f"{ADDRESS}: its commit marker kept changing"
    fault = f"{ADDRESS} could not be compared. Repeat the check when its deliveries have caught up."
    assert counted(ledger, SENT, elsewhere.opens) == {said: (0, [fault])}


@pytest.fixture(params=["lake", "files", "iceberg"])
def kept(request, bare, log, tmp_path) -> LakeOf | FilesOf | IcebergOf:
    """A line that goes to files of each kind."""
    match request.param:
        case "lake":
            return request.getfixturevalue("on_disk")
        case "files":
            made = FilesOf(bare, Where(str(tmp_path / "files" / "rows")), log)
            migrate(bare.url, [made.spec])
            return made
        case _:
            return request.getfixturevalue("in_postgresql")


@pytest.mark.all
def test_every_file_format_is_counted(kept):
    for run in ("a", "b"):
        kept.run(run)
    kept.run("a", 1, drop=1)
    (check,) = tally(kept.ledger, kept.spec, kept.opens)
    assert check.checked == len(kept.rows()) > 30 and check.faults == ()
    match kept:
        case FilesOf():
            next(kept.data.rglob("ratchet_txid=2/*")).unlink()
        case LakeOf():
            kept.delta().delete("_txid = 2")
        case _:
            kept.loaded().delete("_txid = 2")
    (check,) = tally(kept.ledger, kept.spec, kept.opens)
    assert [fault.split(" has ", 1)[1] for fault in check.faults] == [
        "0 rows of transaction 2, but the ledger has 20 committed"
    ]


@pytest.mark.slow
def test_command_counts_by_default(ledger: Ledger, log, elsewhere: Elsewhere):
    sent(ledger, elsewhere, log, "a")
    env = {
        "RATCHET_LEDGER_URL": ledger.url,
        "RATCHET_PIPELINES": "tests.ledger.destinations.pipelines",
        "RATCHET_CONNECTIONS": f'{{"warehouse": {{"url": "{elsewhere.url}"}}}}',
    }
    done = here(["verify", "line"], env)
    assert done[0] == 0 and f"ok    {ADDRESS}: rows of transactions 1 to 1: 20 checked" in done[1]
    without_connection = env | {"RATCHET_CONNECTIONS": "{}"}
    assert here(["verify", "line"], without_connection)[0] == 3
    done = here(["verify", "line", "--ledger-only"], without_connection)
    assert done[0] == 0 and f"{ADDRESS}: all rows, because --ledger-only was given" in done[1]
    assert here(["verify", "line", "--ledger-only", "--contents"], env)[0] == 2
    elsewhere.ask("delete from copied")
    done = here(["verify", "line"], env)
    assert done[0] == 3 and f"{ADDRESS} has 0 rows of transaction 1, but the ledger has 20 committed" in done[1]


@pytest.mark.all
@pytest.mark.parametrize("file_format", ["parquet", "csv", "json"])
def test_contents_are_compared_in_an_object_store(bare, log, bucket, file_format):
    where = Where.within(bucket)

    class InStore(FilesOf):
        to = Files(where.name, store="lakes", format=file_format)

    files = InStore(bare, where, log)
    migrate(bare.url, [files.spec])
    for run in ("a", "b"):
        files.run(run)
    counts_agree(bare, files.spec, files.opens)
    bucket.ask("DELETE", next(key for key in bucket.keys("") if "ratchet_txid=2/part" in key))
    (check,) = tally(bare, files.spec, files.opens, contents=True)
    assert ["0 rows of transaction 2" in fault for fault in check.faults] == [True]
