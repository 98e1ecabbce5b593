"""Fills of a keyed sink after a log was truncated, or after the pipeline's topics have changed."""

from dataclasses import replace

import pytest

from ratchet import Append, Pipeline, Route, Topic
from ratchet.errors import CompactedTopic, NotGranted, NotRevisable
from ratchet.ledger.topics import of_line
from ratchet.operate import actions, gaps
from ratchet.operate.replays import replay
from ratchet.source.visibility import VisibleLogs
from ratchet.testing import Record

from ..replays.test_backfills import AUDIT, day
from .test_deleted_records import EARLIEST, FORMATS, LATEST, ORDERED, PLAIN, Fills, by_backfill, by_clear, by_queue

pytestmark = pytest.mark.slow
SALES = of_line(1, 0)
OTHER = Append("other", columns="v bigint")
FIRST_LEADER = ((0, 0),)


def routed(**sinks):
    return Pipeline(name="sales", routes=[Route(Topic(name, **FORMATS), sinks=each) for name, each in sinks.items()])


class Changed(Fills):
    """The topics `other` and `sales`, of which the first can become unreadable and the second truncated."""

    error = end = elected_at = after_check = None
    beginning = 0

    def _topic(self, _=None, known=None, *__):
        if self.error and "other" in known.extra_names:
            raise self.error("The other topic cannot be read.")
        offsets = super()._topic()
        offsets = replace(offsets, beginning=offsets.beginning | {SALES: self.beginning})
        if self.end is not None:
            offsets = replace(offsets, stable=offsets.stable | {SALES: self.end})
        if known and known.lineages is not None:
            lineage = FIRST_LEADER if self.elected_at is None else (*FIRST_LEADER, (1, self.elected_at))
            kept = {} if known.lineages.get(SALES, lineage) == lineage else {SALES: self.elected_at}
            offsets = replace(offsets, lineages={SALES: lineage}, kept=kept)
        if isinstance(known, VisibleLogs) and (action := self.after_check):
            self.after_check = None
            action()
        return (
            offsets if "other" in (*self.spec.source.names, *(known.extra_names if known else ())) else offsets.of([1])
        )

    def accept_loss(self):
        actions.accept_loss(self._ledger, self.spec, self._topic, *AUDIT)


@pytest.fixture
def box(postgres):
    """Transactions 1 to 3 read `sales` up to offsets 2 to 4. Only the first reads `other`."""
    with Changed(routed(other=[OTHER], sales=[PLAIN]), postgres.ledger_url) as box:
        for number, topics in enumerate((["other", "sales"], ["sales"], ["sales"]), 1):
            box.load(number, topics)
        yield box


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("is_accepted", [False, True], ids=["new", "accepted"])
@pytest.mark.parametrize(
    ("symptom", "start", "sink"),
    [("end", by_backfill, LATEST), ("elected_at", by_clear, ORDERED)],
    ids=["short", "regrown"],
)
def test_truncation_of_a_later_transaction(box, symptom, start, sink, is_accepted):
    box.deploy(routed(other=[OTHER], sales=[PLAIN, sink]))
    setattr(box, symptom, 3)
    if is_accepted:
        box.accept_loss()
        with pytest.raises(NotRevisable, match="added also lacks transaction 3"):
            by_queue(box)
    assert "added also lacks transaction 3" in start(box) and box.added() == []
    gaps.accept(box._ledger, box.spec, "added", *AUDIT)
    assert box.complete(box.runner("load_2", clear=2))[0] and box.added() == []
    replay.queue_each(box._ledger, box.spec, [2], *AUDIT, stale=True)
    assert box.drain("last") == ""
    # After an accepted loss, the regrown log's last record is loaded as a new transaction.
    expected = {"v": -3, "_txid": 4} if is_accepted and symptom == "elected_at" else {"v": -2, "_txid": 2}
    assert box.query("select v, _txid from added") == [expected]


@pytest.mark.parametrize(("sink", "elected_at"), [(LATEST, 4), (EARLIEST, 3)], ids=["clean", "irrelevant"])
def test_harmless_election(box, sink, elected_at):
    box.deploy(routed(other=[OTHER], sales=[PLAIN, sink]))
    box.elected_at = elected_at
    by_clear(box)
    assert box.added() == [-2]


def test_load_during_the_check_is_no_truncation(box):
    old, new = box.spec, routed(other=[OTHER], sales=[PLAIN, LATEST])

    def load_with_old_code():
        box.deploy(old)
        box.load(4, ["sales"])
        box.deploy(new)

    box.deploy(new)
    box.after_check = load_with_old_code
    assert by_backfill(box) == "" and box.added() == [-2] and box.after_check is None


def test_accepted_end_of_a_range_does_not_hide_its_deleted_start(box):
    box._append([Record({"v": n}, key={"id": 1}, timestamp=day(4), topic="sales") for n in range(4)])
    box.abandon("failed")
    box.end = 6
    box.accept_loss()
    box.drain()

    def preview():
        return replay.ask(box._ledger, box.spec, 4, 4, *AUDIT, dry_run=True, offsets=lambda _: box._topic()).txids

    assert list(preview()) == [4]
    box.beginning = 5
    with pytest.raises(NotRevisable, match="Kafka no longer has"):
        preview()


@pytest.mark.parametrize("error", [NotGranted, CompactedTopic])
@pytest.mark.parametrize(("sink", "is_needed"), [(LATEST, False), (EARLIEST, True)], ids=["unneeded", "needed"])
def test_former_topic_matters_only_if_the_gap_needs_it(box, sink, is_needed, error):
    box.deploy(routed(sales=[PLAIN, sink]))
    box.accept_loss()
    box.error = error
    assert ("cannot be read" in by_queue(box)) == is_needed
    assert box.added() == ([] if is_needed else [-2])


@pytest.mark.parametrize("symptom", ["end", "beginning"])
def test_loss_in_transactions_of_another_route_overrides_nothing(box, symptom):
    box.load(4, ["other"])
    box.load(5, ["sales"])
    box.deploy(routed(other=[OTHER, LATEST], sales=[PLAIN]))
    setattr(box, symptom, {"end": 4, "beginning": 6}[symptom])
    assert box.complete(box.runner("load_4", clear=1))[0] and box.added() == [-4]


def test_former_topic_is_not_needed_for_an_accepted_loss(box):
    box._append([Record({"v": 0}, key={"id": 1}, timestamp=day(4), topic=each) for each in ("other", "sales")])
    box.abandon("failed")
    box.deploy(routed(sales=[PLAIN]))
    box.visible_topics = [1]
    box.accept_loss()
    box.drain("adopts")
    box.deploy(routed(sales=[PLAIN, LATEST]))
    box.error = NotGranted
    assert by_queue(box) == "" and box.added() == [-2]


@pytest.mark.all
@pytest.mark.parametrize("last", [None, b"{not JSON"], ids=["tombstone", "malformed"])
def test_truncation_loses_nothing_that_is_kept(box, last):
    def keeping(sink, **options):
        sales = Route(Topic("sales", **FORMATS, **options), sinks=[sink])
        return Pipeline(name="sales", routes=[box.spec.routes[0], sales], keep_records="forever")

    box.deploy(keeping(PLAIN))
    values = [*({"v": n} for n in range(200)), last]
    box._append([Record(value, key={"id": 1}, timestamp=day(4), topic="sales") for value in values])
    box.drain("kept")
    box.deploy(keeping(LATEST, tombstones="delete"))
    box.end = 4
    box.accept_loss()
    assert by_queue(box) == "" and box.added() == [-2]
    assert any("added" in str(fault) for fault in box.verify())
    replay.ask(box._ledger, box.spec, 1, 4, *AUDIT)
    assert [box.drain(f"fill_{n}") for n in range(4)] == [""] * 4
    assert box.added() == ([] if last is None else [199]) and box.verify() == []
