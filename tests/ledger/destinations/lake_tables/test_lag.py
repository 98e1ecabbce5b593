"""The lake copy of a keyed sink may lag, and nothing that it still needs is deleted meanwhile."""

from datetime import timedelta

import pytest

from ratchet.errors import SettingsError
from ratchet.features.commits import commit
from ratchet.features.delivery.deliver import deliver_pending
from ratchet.features.retention.compact import compact
from ratchet.ledger import announcements, lags
from ratchet.ledger.work import Run
from ratchet.operate.upkeep import upkeep
from ratchet.operate.verification.destinations import tally
from ratchet.operate.verify import verify
from ratchet.protocol.claims import settle
from ratchet.status.status import statuses
from ratchet.status.words import describe_destination
from tests.ledger.destinations.keyed_places import Keyed, Place, row


def arrive(keyed, run, rows, clear_number=0, **options):
    claim = keyed.prepared(run, dict(enumerate(rows)), clear_number).claim
    commit(keyed.ledger, keyed.spec, claim, **{"opens": keyed.opens, **options}, may_lag=True)
    settle(keyed.ledger, keyed.spec, Run("dag", run, clear_number), succeeded=True)


def query(keyed, statement):
    with keyed.ledger.begin() as conn:
        return conn.exec_driver_sql(statement).all()


def end_wait(keyed):
    query(keyed, "update ratchet.destinations set lags_until = clock_timestamp() returning 1")


@pytest.fixture
def lagging(request, bare, elsewhere, log, tmp_path, monkeypatch):
    """Return a copy that has transaction 1, but not transaction 2."""
    monkeypatch.setattr(lags, "FACTOR", 1_000_000)
    keyed = Keyed.made(bare, Place.of(getattr(request, "param", "delta"), elsewhere, tmp_path), log)
    arrive(keyed, "a", [row("x", 1), row("y", 1)])
    arrive(keyed, "b", [row("x", 2, gone=True), row("z", 2)])
    return keyed


@pytest.mark.parametrize("lagging", ["delta", pytest.param("iceberg", marks=pytest.mark.all)], indirect=True)
def test_commits_continue_until_the_wait_ends(lagging):
    arrive(lagging, "c", [row("y", 3)])
    assert list(upkeep(lagging.ledger, lagging.spec, lambda *_: True, lagging.opens)) == []
    assert lagging.there() == [("x", 1, 1), ("y", 1, 1)]
    assert query(lagging, "select lags_until < now() + interval '15 min' from ratchet.destinations") == [(True,)]
    end_wait(lagging)
    list(upkeep(lagging.ledger, lagging.spec, lambda *_: True, lagging.opens))
    assert lagging.there() == [("y", 3, 3), ("z", 2, 2)]


@pytest.mark.parametrize("lagging", ["table"], indirect=True)
def test_other_destinations_do_not_lag(lagging):
    assert lagging.there() == [("y", 1, 1), ("z", 2, 2)]


@pytest.mark.slow
def test_commit_that_promises_delivery_ignores_the_wait(lagging):
    lagging.run("c", {0: row("y", 3)})
    assert lagging.there() == [("y", 3, 3), ("z", 2, 2)]


@pytest.mark.slow
def test_failed_delivery_blocks_commits(lagging):
    def refuse(*_):
        raise SettingsError("no connection")

    with pytest.raises(SettingsError):
        deliver_pending(lagging.ledger, lagging.spec, refuse)
    with pytest.raises(SettingsError):
        arrive(lagging, "c", [row("y", 3)], opens=refuse)
    assert lagging.state() == [("y", 1, 1), ("z", 2, 2)]


@pytest.mark.slow
def test_compaction_stops_at_the_first_undelivered_commit(lagging):
    spec = lagging.spec.model_copy(update={"keep_deltas": timedelta(0)})
    assert "transactions 1 to 1," in compact(lagging.ledger, spec)
    deliver_pending(lagging.ledger, spec, lagging.opens)
    assert lagging.there() == [("y", 1, 1), ("z", 2, 2)]
    assert "transactions 2 to 2," in compact(lagging.ledger, spec)


@pytest.mark.slow
def test_status_and_verify_take_it_as_normal(lagging):
    with lagging.ledger.snapshot() as conn:
        (copy,) = statuses(conn, ["line"])["line"].destinations
    assert copy.waits_since is None and "1 of 2; its next delivery is at" in describe_destination("line", copy)
    checks = [*verify(lagging.ledger, lagging.spec), *tally(lagging.ledger, lagging.spec, lagging.opens)]
    assert [fault for check in checks for fault in check.faults] == []
    assert lagging.there() == [("y", 1, 1), ("z", 2, 2)]


@pytest.mark.slow
def test_verify_delivers_after_the_wait_too(lagging):
    end_wait(lagging)
    for opens in (None, lagging.opens):
        assert [fault for check in verify(lagging.ledger, lagging.spec, opens=opens) for fault in check.faults] == []
    assert lagging.there() == [("y", 1, 1), ("z", 2, 2)]


@pytest.mark.slow
def test_nothing_lags_while_periods_close(lagging):
    query(lagging, "insert into ratchet.periods (pipeline, after_txid) values ('line', 2) returning 1")
    for run, value in (("c", 3), ("d", 4)):
        arrive(lagging, run, [row("y", value)])
        assert lagging.there() == [("y", value, value), ("z", 2, 2)]


@pytest.mark.slow
def test_only_the_lagging_sink_is_announced_late(lagging):
    def announced():
        with lagging.ledger.begin() as conn:
            taken = announcements.take(conn, "line", "me")
            announcements.confirm(conn, "line", "me")
        return sorted((sink, each.txid) for each in taken for sink in each.dates)

    assert announced() == [("latest", 1), ("rows", 1), ("rows", 2)]
    deliver_pending(lagging.ledger, lagging.spec, lagging.opens)
    assert announced() == [("latest", 2)]
