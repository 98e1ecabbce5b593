"""A row that the customer has deleted stays deleted, although the erasure runs no transform."""

import random

import pyarrow as pa
import pyarrow.compute as pc
import pytest

from ratchet import Append, Condition, Json, Pipeline, Route, Topic, Upsert
from ratchet.errors import NotRevisable
from ratchet.operate.kept.deletion import prune_kept
from ratchet.operate.replays import replay
from ratchet.testing import Record
from tests.ledger.retention.sandbox import AUDIT

from .sandbox import ALICE, BOB, FIELDS, LATEST, TOTALS, order, spec_of
from .test_matching import locations

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("null_keys")]
CANCELLED = 9
SINKS = {
    "source key": LATEST,
    "source order": Upsert("latest", key="id int", columns=FIELDS, order="amount"),
    "computed order": Upsert("latest", key="id int", columns=f"{FIELDS}, version bigint", order="version"),
    "computed key": Upsert("latest", key="number bigint, region string", columns=FIELDS, order="amount"),
    "changed key": Upsert("latest", key="id int", columns=FIELDS, order="amount"),
}


def cancelling(records: pa.Table):
    """An amount that ends in 9 cancels the order."""
    added = {"number": pc.add(records["id"], 100), "region": pa.nulls(len(records), pa.string())}
    added |= {"version": records["amount"], "_deleted": pa.array(records["amount"].to_numpy() % 10 == CANCELLED)}
    return {"latest": pa.table(dict(zip(records.column_names, records.columns, strict=True)) | added)}


def renumbering(records: pa.Table):
    rows = cancelling(records)["latest"]
    return {"latest": rows.drop_columns("id").append_column("id", pc.cast(rows["number"], pa.int32()))}


def spec_with(kind, **options):
    transform = renumbering if kind == "changed key" else cancelling
    return spec_of(SINKS[kind], **{"transform": f"{__name__}:{transform.__name__}"} | options)


def amounts(box):
    return sorted(row["amount"] for row in box.query("table latest"))


def forget_chunks(box):
    """Give the ledger the form that it had in version 0.4.0."""
    box.query("update ratchet.slices set sinks = sinks #- '{latest,chunks}'; delete from ratchet.row_chunks")


HISTORIES = {
    "rewritten key": [[order(1, BOB, 1)], [order(1, ALICE, 9), order(1, ALICE, 10)]],
    "one transaction": [[order(1, BOB, 1), order(1, ALICE, 9), order(1, ALICE, 10)]],
    "overwritten row": [[order(1, ALICE, 1)], [order(1, BOB, 2), order(1, ALICE, 9)]],
}


@pytest.mark.all
@pytest.mark.parametrize("kind", SINKS)
@pytest.mark.parametrize("history", HISTORIES)
def test_row_of_another_customer_stays_deleted(open_box, kind, history):
    box = open_box(spec_with(kind))
    for records in HISTORIES[history]:
        box.commit([*records, order(2, BOB, 20)])
    result = box.erase_records(customer=ALICE)
    box.commit()
    assert amounts(box) == [20] and box.verify() == [] and not box.pending()
    assert "1 kept deletion" in locations(result) and "will revert" not in repr(result)


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("kind", SINKS)
def test_deletion_of_the_customers_own_row_is_erased(open_box, kind):
    box = open_box(spec_with(kind))
    box.commit([order(1, ALICE, 1), order(1, ALICE, 9), order(1, ALICE, 10), order(2, BOB, 20)])
    result = box.erase_records(customer=ALICE)
    box.commit()
    assert amounts(box) == [20] and not result.problems and not box.tables_with(ALICE)


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("kind", ["computed key", "changed key"])
def test_kept_deletion_is_erased_by_position(open_box, kind):
    box = open_box(spec_with(kind))
    box.commit([order(1, BOB, 1), order(1, ALICE, 9), order(1, BOB, 10), order(2, ALICE, 20)])
    result = box.erase_records(customer=ALICE)
    (copy,) = (each for each in result.copies if "kept deletion" in each.location)
    box.commit()
    box.erase_records(**dict(each.split("=") for each in copy.removal.rpartition(": ")[2].split()))
    box.commit()
    assert not box.tables_with(ALICE) and not box.pending() and box.verify() == []


@pytest.mark.all
@pytest.mark.parametrize("kind", SINKS)
def test_random_histories(open_box, monkeypatch, kind):
    monkeypatch.setattr("ratchet.sinks.writer.BUFFER_ROWS", 1)
    box, dice = open_box(spec_with(kind)), random.Random(kind)
    # The amounts rise, so they identify and order the records.
    records = [(dice.randrange(60), dice.choice([ALICE, BOB]), 10 * n + dice.choice([0, 0, 9])) for n in range(240)]
    for start in range(0, 240, 80):
        box.commit([order(*each) for each in records[start : start + 80]])
    expected = {}
    for number, customer, amount in records:
        if amount % 10 == CANCELLED:
            expected.pop(number, None)
        elif customer == BOB:
            expected[number] = amount
    box.erase_records(customer=ALICE)
    box.commit()
    assert amounts(box) == sorted(expected.values()) and box.verify() == []


def test_deletion_that_a_release_has_loaded(open_box):
    box = open_box(spec_with("source key", value=Json("customer string not null, amount smallint")))
    box.commit([order(1, BOB, 1)])
    box.commit([order(1, ALICE, 40_009), order(1, ALICE, 40_010), order(2, BOB, 20)])
    box.deploy(spec_with("source key"))
    box.release(2)
    assert amounts(box) == [20, 40_010]
    box.erase_records(customer=ALICE)
    box.commit()
    assert amounts(box) == [20] and box.verify() == []


def test_deletion_in_a_route(open_box):
    def source(topic):
        return Topic(topic, value=Json(FIELDS), key="id int not null")

    routes = [
        Route(source=source("a"), sinks=[LATEST.model_copy(update={"name": "plain"})]),
        Route(source=source("b"), sinks=[LATEST], transform=f"{__name__}:cancelling"),
    ]
    box = open_box(Pipeline(name="shop", routes=routes, keep_records="forever"))
    for records in HISTORIES["rewritten key"]:
        box.commit([Record(each.value, key=each.key, topic="b") for each in records])
    box.erase_records(customer=ALICE)
    box.commit()
    assert amounts(box) == [] and box.verify() == []


def test_format_that_rejects_the_deletion(open_box):
    box = open_box(spec_with("source key"))
    for records in HISTORIES["rewritten key"]:
        box.commit(records)
    box.deploy(spec_with("source key", value=Json(f"{FIELDS}, region string not null")))
    box.erase_records(customer=ALICE)
    box.commit()
    assert amounts(box) == [] and not box.pending() and box.verify() == []


def passing(records: pa.Table):
    return {"latest": records}


def test_other_code_does_not_turn_a_kept_deletion_into_a_row(open_box):
    box = open_box(spec_with("source key"))
    for records in HISTORIES["rewritten key"]:
        box.commit(records)
    box.deploy(spec_with("source key", transform=f"{__name__}:passing"))
    box.erase_records(customer=ALICE)
    box.commit()
    assert amounts(box) == [] and box.verify() == []


def moving(records: pa.Table):
    """An amount of 7 also deletes the previous order."""
    rows = cancelling(records)["latest"]
    moved = rows.filter(pc.equal(rows["amount"], 7))
    changes = {"id": pc.subtract(moved["id"], 1), "_deleted": pa.repeat(True, len(moved)), "_n": pc.add(moved["_n"], 1)}
    deletions = pa.table({name: changes.get(name, moved[name]) for name in moved.column_names}).cast(rows.schema)
    return {"latest": pa.concat_tables([rows, deletions])}


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize(
    ("kind", "options", "records"),
    [
        ("source key", {"transform": f"{__name__}:moving"}, [order(102, ALICE, 7), order(101, ALICE, 10)]),
        ("changed key", {}, [order(1, ALICE, 2), order(101, ALICE, 9), order(101, ALICE, 10)]),
    ],
    ids=["record with two keys", "another record's key"],
)
def test_guessed_key_is_not_the_deleted_one(open_box, kind, options, records):
    box = open_box(spec_with(kind, **options))
    box.commit([order(101, BOB, 1)])
    box.commit(records)
    box.erase_records(customer=ALICE)
    box.commit()
    assert 1 not in amounts(box) and box.verify() == []


def logging(records: pa.Table):
    return cancelling(records) | {"orders": records}


@pytest.mark.all
@pytest.mark.parametrize("columns", [FIELDS, f"{FIELDS}, note string"], ids=["same code", "other code"])
def test_appended_row_of_a_kept_deletion_is_reported(open_box, columns):
    sinks, transform = (SINKS["computed key"], Append("orders", columns=FIELDS)), f"{__name__}:logging"
    box = open_box(spec_of(*sinks, transform=transform))
    box.commit([order(1, BOB, 1), order(1, ALICE, 9), order(1, BOB, 10), order(2, ALICE, 20)])
    box.deploy(spec_of(*sinks, transform=transform, value=Json(columns)))
    result = box.erase_records(customer=ALICE)
    assert result.remaining == {"orders": 1}
    box.follow(result.problems)
    assert amounts(box) == [10] and not box.tables_with(ALICE)


def summing(records: pa.Table):
    return cancelling(records) | {"totals": records}


@pytest.mark.all
def test_total_of_a_kept_deletion_is_reported(open_box):
    box = open_box(spec_of(SINKS["computed key"], TOTALS, transform=f"{__name__}:summing"))
    box.commit([order(1, BOB, 1), order(1, ALICE, 9), order(1, BOB, 10), order(2, ALICE, 20)])
    result = box.erase_records(customer=ALICE)
    (copy,) = (each for each in result.copies if "kept deletion" in each.location)
    assert result.remaining == {"totals": 1} and result.problems
    box.commit()
    box.erase_records(**dict(each.split("=") for each in copy.removal.rpartition(": ")[2].split()))
    box.commit()
    assert amounts(box) == [10] and not box.tables_with(ALICE) and not box.erase_records(customer=ALICE).problems


@pytest.mark.all
@pytest.mark.parametrize("kind", ["source key", "computed key"])
def test_bad_records_and_stale_statistics(open_box, kind):
    box = open_box(spec_with(kind))
    box.commit([order(1, BOB, 1), order(5, BOB, "many")])
    box.query("analyze")
    others = [order(number, BOB, 20) for number in range(100, 300)]
    box.commit([order(1, ALICE, 9), order(1, ALICE, "many"), order(1, ALICE, 10), *others])
    box.erase_records(customer=ALICE)
    box.commit()
    assert amounts(box) == [20] * 200 and box.verify() == []


def test_gates_see_one_row_of_a_key(open_box):
    box = open_box(spec_with("source key", gates=[Condition("merged", "(select count(*) from latest) = 1")]))
    box.commit(HISTORIES["one transaction"][0])
    assert amounts(box) == [10]


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize(("kind", "keep_records"), [("source key", "forever"), ("computed key", None)])
def test_transaction_without_chunks_needs_a_replay_first(open_box, kind, keep_records):
    box = open_box(spec_with(kind))
    for records in HISTORIES["rewritten key"]:
        box.commit(records)
    forget_chunks(box)
    box.deploy(spec_with(kind, keep_records=keep_records))
    before = box.dump()
    with pytest.raises(NotRevisable, match="nothing was erased.*`ratchet replay shop --from 2 --to 2 --reason …`"):
        box.erase_records(customer=ALICE)
    assert box.dump() == before
    box.replay(2)
    box.erase_records(customer=ALICE)
    box.commit()
    assert amounts(box) == [] and box.verify() == []


@pytest.mark.all
def test_key_that_an_abandoned_replay_leaves_absent_is_reported(open_box):
    box = open_box(spec_of(LATEST, tombstones="delete"))
    box.commit([order(1, BOB, 1), order(2, BOB, 2)])
    box.commit([Record(None, key=2)])
    box.commit([order(1, ALICE, 5), order(2, ALICE, 5), order(3, BOB, 20)])
    box.commit([order(1, ALICE, 6), order(2, ALICE, 6)])
    box.erase_records(customer=ALICE)
    replay.cancel_range(box.ledger, box.spec, 3, 3, *AUDIT)
    box.commit()
    box.query("delete from ratchet.kept_chunks where txid = 3")
    prune_kept(box.ledger, box.spec, *AUDIT, only_damaged=True)
    unreplayable, absent = box.erase_records(customer=ALICE).problems
    assert "transaction 3" in unreplayable and "latest lacks 1 key" in absent
    assert absent.endswith("publish it again: _txid=1 _topic=shop _partition=0 _offset=0")
    box.commit([order(1, BOB, 1)])
    assert amounts(box) == [1, 20] and not box.tables_with(ALICE) and not box.pending() and box.verify() == []
