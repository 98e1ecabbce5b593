"""A period that closes over a gap lists it, and filling the gap restates the period."""

from datetime import timedelta

import pytest

from ratchet import Accumulate, Append, Committer, Files, Table
from ratchet.operate import actions
from ratchet.operate.deletion import prune
from ratchet.operate.delivery import destinations
from ratchet.operate.delivery.destinations import How
from ratchet.operate.delivery.skip_row import skip_row
from ratchet.operate.replays import replay
from ratchet.testing import Endpoint
from tests.ledger.retention.sandbox import ids_in, undelivered

from .sales import AUDIT, COLUMNS, Shop, at, pipeline, sale, span

pytestmark = pytest.mark.slow


def ignore(batch):
    """A committer that is not revisable."""


def detach(shop, destination):
    destinations.detach(shop._ledger, "sales", destination.address, *AUDIT)


def attach(shop, destination, how=How.ON, **options):
    destinations.attach(shop._ledger, shop.spec, destination.address, how, *AUDIT, shop._open, **options)


def announced(shop, hour):
    event = shop.close_periods(at(hour + 0.25))
    return event and (event["incomplete"], event["restated"])


@pytest.fixture
def lake(tmp_path):
    return Files(str(tmp_path / "lake"))


@pytest.fixture
def copied(postgres, lake):
    """The lake has sale 1, and the periods before 10:00 are closed."""
    spec = pipeline(sinks=[Append("sales", columns=COLUMNS, to=lake)], keep_deltas=timedelta(0))
    with Shop(spec, postgres.ledger_url, deliver=True) as shop:
        shop.commit([sale(1, 9)])
        assert announced(shop, 10) == ([], None)
        yield shop


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("how", [How.ON, How.ANEW])
def test_detached_totals_are_listed_and_then_restated(postgres, how):
    table = Table("hourly", database="warehouse")
    spec = pipeline(sinks=[Accumulate("totals", key="at timestamp not null", sum="id int", to=table)])
    with (
        Shop(pipeline(name="other"), postgres.ledger_url) as warehouse,
        Shop(spec, postgres.ledger_url, deliver=True, endpoints={"warehouse": Endpoint(warehouse.url)}) as shop,
    ):
        shop.commit([sale(10, 9)])
        detach(shop, table)
        shop.commit([sale(5, 9)])
        assert (announced(shop, 10), warehouse.query("table hourly")[0]["id_sum"]) == (([2], None), 10)
        attach(shop, table, how)
        assert (announced(shop, 10), warehouse.query("table hourly")[0]["id_sum"]) == (
            ([], span(9 if how is How.ON else None, 10)),
            15,
        )
        assert announced(shop, 11) == ([], None)


def test_catching_up_restates_only_the_periods_that_closed_meanwhile(copied, lake):
    for hour, restated in ((10, None), (11, ([], span(10, 11)))):
        detach(copied, lake)
        copied.commit([sale(hour, 10.5)])
        announced(copied, hour)
        attach(copied, lake)
        assert announced(copied, hour) == restated


def test_missed_late_release_is_restated_again_on_delivery(copied, lake):
    copied.commit([sale(2, 8)])
    detach(copied, lake)
    copied.release(2, late=True)
    assert (announced(copied, 10), ids_in(lake)) == (([], span(8, 9)), [1])
    attach(copied, lake)
    assert (announced(copied, 10), ids_in(lake)) == (([], span(8, 9)), [1, 2])


def test_skipped_commits_stay_listed_until_they_are_replayed(copied, lake):
    detach(copied, lake)
    for number in (2, 3):
        copied.commit([sale(number, 10.5)])
    assert announced(copied, 11) == ([2, 3], None)
    attach(copied, lake, How.FROM_HERE)
    assert announced(copied, 11) is None
    copied.replay(3)
    assert (announced(copied, 12), ids_in(lake)) == (([2], span(10, 11)), [1, 3])


def test_skipped_row_is_listed_after_pruning_and_restated_by_a_rebuild(copied, lake, monkeypatch):
    with undelivered():
        copied.commit([sale(2, 10.5), sale(3, 10.5)])
    skip_row(copied._ledger, copied.spec, lake.address, {"_partition": "0", "_offset": "1"}, *AUDIT, copied._open)
    for number in (4, 5):
        copied.commit([sale(number, 10.5)])
    monkeypatch.setattr(prune, "KEPT", 1)
    prune.prune(copied._ledger, copied.spec, *AUDIT)
    assert copied.query("select pruned from ratchet.pipelines") == [{"pruned": 3}]
    assert (announced(copied, 11), ids_in(lake)) == (([2], None), [1, 3, 4, 5])
    attach(copied, lake, How.ANEW, with_skipped=True)
    assert (announced(copied, 11), ids_in(lake)) == (([], span(None, 11)), [1, 2, 3, 4, 5])


def test_rebuild_after_a_restore_is_restated(copied, lake):
    copied.commit([sale(2, 8)])
    with copied.lost_in_a_restore():
        copied.release(2, late=True)
    assert (announced(copied, 10), ids_in(lake)) == (None, [1, 2])
    attach(copied, lake, How.ANEW)
    assert (announced(copied, 10), ids_in(lake)) == (([], span(None, 10)), [1])


def test_retired_destination_is_not_listed(copied, lake):
    detach(copied, lake)
    copied.deploy(pipeline(sinks=pipeline().sinks[:1]))
    copied.commit([sale(2, 10.5)])
    assert announced(copied, 11) == ([], None)


def test_lost_files_are_listed_and_their_repair_is_restated(postgres, lake, tmp_path):
    spec = pipeline(sinks=[Append("sales", columns=COLUMNS, into=lake)], committers=[Committer(f"{__name__}:ignore")])
    with Shop(spec, postgres.ledger_url, deliver=True) as shop:
        shop.commit([sale(1, 8)])
        announced(shop, 9)
        with undelivered():
            shop.commit([sale(2, 9)])
        (staged,) = tmp_path.glob("lake/_ratchet/staging/**/*.parquet")
        staged.unlink()
        detach(shop, lake)
        attach(shop, lake, How.FROM_HERE)
        assert (announced(shop, 10), ids_in(lake)) == (([2], None), [1])
        detach(shop, lake)
        shop.replay(2)
        attach(shop, lake)
        assert (announced(shop, 10), ids_in(lake)) == (([], span(9, 10)), [1, 2])
        assert announced(shop, 11) == ([], None)


def test_added_sink_and_void_are_listed_until_they_are_replayed(shop):
    shop.produce(sale(3, 10.5))
    actions.void(shop._ledger, shop.spec, shop.begin("voided").claim.txid, *AUDIT)
    shop.deploy(pipeline(sinks=[*pipeline().sinks, Append("more", columns=COLUMNS)]))
    assert announced(shop, 11) == ([1, 2], span(9, 10))
    replay.ask(shop._ledger, shop.spec, 2, 2, *AUDIT, voided=True)
    shop.commit()
    assert announced(shop, 12) == ([1], span(10, 11))
    shop.replay(1)
    assert (announced(shop, 13), shop.ids("more")) == (([], span(9, 12)), [1, 2, 3])


def test_old_gap_lists_only_the_transactions_since_the_period_began(copied, lake):
    detach(copied, lake)
    copied.commit([sale(2, 10.5)])
    # The following periods begin after the ledger's clock, and so after this closing.
    assert announced(copied, 10**6) == ([2], None)
    assert announced(copied, 10**6 + 1) == ([], None)
    copied.commit([sale(3, 10**6 + 1)])
    assert announced(copied, 10**6 + 2) == ([3], None)
