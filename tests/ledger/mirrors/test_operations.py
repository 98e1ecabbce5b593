"""Erasures, previews, releases and migrations of a sink whose rows depend on unchanged values or a truncation."""

from contextlib import ExitStack
from dataclasses import replace

import pytest

from ratchet import Json, Pipeline, Topic
from ratchet.errors import IllegalMove, NotMigrated, NotRevisable, Refused, UnappliedChange
from ratchet.operate.replays.impact import describe
from ratchet.testing import Sandbox
from ratchet.values.unchanged import WORD
from tests.ledger.erasure.sandbox import ErasingSandbox
from tests.ledger.replays.test_previews import Baskets

from .test_source_table import COLUMNS, KEY, TRUNCATE, bodies, change, differences, spec_of

pytestmark = pytest.mark.slow


@pytest.fixture
def sandbox(postgres):
    with ExitStack() as stack:
        yield lambda spec, kind=Sandbox: stack.enter_context(kind(spec, postgres.ledger_url))


class TwoPartitions(Sandbox):
    """The topic's second partition has no records yet."""

    def _topic(self, *_):
        offsets = super()._topic()
        return replace(offsets, beginning={**offsets.beginning, 1: 0}, stable={**offsets.stable, 1: 0})


def test_truncation_of_a_topic_with_two_partitions_stops(sandbox):
    box = sandbox(spec_of(), TwoPartitions)
    box.commit([change("c", 1, body="big")])
    with pytest.raises(Refused, match=r"orders-0 offset 1 is a truncation.*several partitions.*accept-loss.*reload"):
        box.commit([TRUNCATE, change("c", 2, body="big")])
    box.accept_loss()
    assert sorted(bodies(box.query("table orders"))) == [1, 2] and "truncated" in differences(box)[0]
    assert box.query("table ratchet.dead_letters") == [] and box.verify() == []


def test_erasure_of_an_inherited_value_needs_a_snapshot(sandbox):
    box = sandbox(spec_of(keep_records="forever"), ErasingSandbox)
    box.commit([change("c", 1, "alice", body="big")])
    box.commit([change("u", 1, "bob")])
    before = box.dump()
    with pytest.raises(IllegalMove, match="transaction 2 has an unchanged large value.*Snapshot the source table"):
        box.erase_records(status="alice")
    assert box.dump() == before
    box.commit([change("r", 1, "bob", body="big")])
    box.erase_records(status="alice")
    box.commit()
    assert box.query("select status, body from orders") == [{"status": "bob", "body": "big"}]
    assert box.tables_with("alice") == set() and box.verify() == [] and not box.pending()


def test_preview_resolves_unchanged_values(sandbox):
    def changed_rows(preview):
        return [(each.sink, each.rows) for each in preview.impact.sinks if each.rows]

    box = sandbox(spec_of(columns="status string, amount bigint"), Baskets)
    box.commit([change("c", 1, body="big")])
    box.commit([change("u", 1, amount=2)])
    box.deploy(spec_of())
    preview = box.preview(1, 2)
    text = "\n".join([*describe(preview.impact), *preview.describe_transactions()])
    assert changed_rows(preview) == [("orders", 1)] and WORD not in text and "body None → (unchanged)" in text
    assert changed_rows(box.preview(2)) == [], "the value is still the null of the first transaction"
    box.replay(2)
    assert changed_rows(box.preview(1)) == [("orders", 1)]
    box.replay(1)
    assert changed_rows(box.preview(1, 2)) == [] and bodies(box.query("table orders")) == {1: "big"}


@pytest.mark.parametrize("record", [TRUNCATE, change("u", 1)], ids=["truncation", "unchanged value"])
def test_another_format_needs_a_new_sink(sandbox, record):
    source = Topic("orders", key=KEY, value=Json(COLUMNS), tombstones="delete")
    as_json = Pipeline(name="orders", source=source, sinks=spec_of().sinks)
    box = sandbox(spec_of())
    box.commit([change("c", 1, body="big")])
    box.deploy(as_json)
    box.deploy(spec_of())
    box.commit([record])
    with pytest.raises(NotMigrated, match="depend on truncations or unchanged values.*new name"):
        box.deploy(as_json)


@pytest.fixture
def reject(monkeypatch):
    def commit_as_dead_letter(box, record):
        """Earlier releases made a dead letter of every update with an unchanged value."""
        with monkeypatch.context() as older_release:
            older_release.setattr("ratchet.spark.execution.intake.applies_whole_stream", lambda _: False)
            with pytest.raises(UnappliedChange):
                box.commit([record])
            box.accept_loss()
        assert len(box.query("table ratchet.dead_letters")) == 1

    return commit_as_dead_letter


@pytest.mark.parametrize("repair", ["release", "replay"])
@pytest.mark.parametrize(
    ("later", "expected"),
    [([], (2, "big")), ([change("u", 1, amount=3)], (3, "big")), ([change("u", 1, amount=3, body="new")], (3, "new"))],
)
def test_old_dead_letter_is_filled(sandbox, reject, repair, later, expected):
    box = sandbox(spec_of())
    box.commit([change("c", 1, body="big")])
    reject(box, change("u", 1, amount=2))
    assert "updates became dead letters" in differences(box)[0]
    box.commit(later)
    getattr(box, repair)(2)
    assert [tuple(row.values()) for row in box.query("select amount_sum, body from orders, total")] == [expected]
    assert box.query("table ratchet.dead_letters") == [] and box.verify() == [] and differences(box) == []


def test_release_without_a_previous_row_is_refused(sandbox, reject):
    box = sandbox(spec_of())
    reject(box, change("u", 1, amount=2))
    with pytest.raises(NotRevisable, match="no previous row.*--accept-loss"):
        box.release(1)
    assert len(box.query("table ratchet.dead_letters")) == 1
    box.release(1, accept_loss=True)
    assert box.query("table orders") == [] and "rows are missing" in differences(box)[0] and box.verify() == []


def test_preview_predicts_the_refusal_for_a_missing_value(sandbox):
    box = sandbox(spec_of(), Baskets)
    box.commit([change("c", 1, "paid", body="big")])
    box.commit([change("u", 1)])
    assert box.preview(1, 2).impact.failures == ()
    box.deploy(spec_of("open_orders"))
    (failure,) = box.preview(1).impact.failures
    assert box.preview(1, accept_loss=True).impact.failures == ()
    with pytest.raises(NotRevisable) as raised:
        box.replay(1)
    assert "no previous row" in failure and failure.removeprefix("a replay would fail: ") in str(raised.value)
    box.replay(1, accept_loss=True)
    assert box.preview(1).impact.failures == ()
