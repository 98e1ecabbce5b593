"""An Upsert of a change stream equals its transform applied to the source table, or the pipeline stops."""

import random
from contextlib import ExitStack

import pytest

from ratchet import Accumulate, Debezium, Json, KafkaConnect, Pipeline, Sql, Topic, Upsert
from ratchet.errors import TransformError
from ratchet.testing import Record, Sandbox, run

COLUMNS = "status string, amount bigint"
STREAM = Topic("orders", key=KafkaConnect("id bigint not null"), value=Debezium(COLUMNS, envelope="op string"))
EVENTS = Topic("orders", key=Json("id bigint not null"), value=Json(COLUMNS), tombstones="delete")
ORDERS = [Upsert("orders", key="id bigint", columns=COLUMNS), Accumulate("total", of="orders", sum="amount bigint")]
WHERE = "select * from records where "
SUMS = [Accumulate("sums", sum="amount bigint")]


def spec_of(transform, source=STREAM, sinks=ORDERS):
    if " " in transform:
        statement = transform if transform.startswith("select") else WHERE + transform
        transform = Sql({sinks[0].name: statement})
    else:
        transform = f"tests.ledger.mirrors.filters:{transform}"
    return Pipeline(name="orders", source=source, sinks=sinks, transform=transform)


def change(op, key, status=None, amount=None):
    row = {"id": key} if op == "d" else {"id": key, "status": status, "amount": amount}
    return Record({"op": op, "before" if op == "d" else "after": row}, {"id": key})


def in_spark(*transforms):
    return [pytest.param(each, marks=pytest.mark.slow) for each in transforms]


def amounts(rows):
    return {row["id"]: row["amount"] for row in rows}


@pytest.fixture
def sandbox(postgres):
    with ExitStack() as stack:
        yield lambda spec: stack.enter_context(Sandbox(spec, postgres.ledger_url))


@pytest.mark.all
@pytest.mark.parametrize(
    ("transform", "commits"),
    [
        *((name, 12) for name in ("open_orders", "rebuilt", "open_or_deleted", "in_python", "in_pandas")),
        pytest.param("status = 'open'", 3, marks=pytest.mark.slow),
        pytest.param("open_frames", 12, marks=pytest.mark.all),
    ],
)
def test_sink_equals_the_filtered_table(sandbox, transform, commits):
    box, generator, table = sandbox(spec_of(transform)), random.Random(transform), {}
    for txid in range(1, commits + 1):
        changes = []
        for key in generator.choices(range(1, 5), k=generator.choice([1, 2, 8]) if commits > 3 else 8):
            if key in table and generator.random() < 0.3:
                changes.append(change("d", key))
                del table[key]
            else:
                row = generator.choice(["open", "open", "paid", None]), generator.randrange(100)
                changes.append(change("u" if key in table else "c", key, *row))
                table[key] = row
        box.commit(changes)
        if txid % 3 == 0:
            box.replay(generator.randint(1, txid))
        expected = {key: amount for key, (status, amount) in table.items() if status == "open"}
        assert amounts(box.query("table orders")) == expected
        assert sum(row["amount_sum"] or 0 for row in box.query("table total")) == sum(expected.values())
    assert box.verify() == []


HISTORY = [
    *(change("c", key, "open", key * 10) for key in (1, 2, 3)),
    change("u", 1, "paid", 10),
    change("d", 2),
]


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize(
    "transform",
    in_spark("_deleted or status = 'open'", "(_deleted or amount > 0) and status = 'open'", "open_frames", "joined"),
)
def test_dropped_changes_delete_their_keys(transform):
    assert amounts(run(spec_of(transform), HISTORY)["orders"]) == {3: 30}


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("transform", in_spark("selected", "selected_by_alias"))
def test_select_without_the_flag_keeps_deletions(sandbox, transform):
    box = sandbox(spec_of(transform))
    box.commit(HISTORY[:3])
    box.commit(HISTORY[3:])
    assert amounts(box.query("table orders")) == {1: 10, 3: 30} and box.query("table total")[0]["amount_sum"] == 40


@pytest.mark.parametrize("transform", ["archive", *in_spark("not _deleted and status = 'open'", "archive_frames")])
def test_archive_deletes_nothing(transform):
    assert amounts(run(spec_of(transform), HISTORY)["orders"]) == {1: 10, 2: 20, 3: 30}
    assert run(spec_of(transform), HISTORY[3:]).given["orders"] == []


def test_archive_in_pandas_is_never_mistaken_for_a_mirror():
    spec = spec_of("archive_in_pandas")
    assert amounts(run(spec, HISTORY)["orders"]) == {1: 10, 2: 20, 3: 30}
    with pytest.raises(TransformError, match="begin the transform with a filter"):
        run(spec, HISTORY[3:])


@pytest.mark.slow
def test_deletion_that_is_dropped_for_its_flag_is_ignored():
    spec = spec_of("not _deleted or id > 2")
    assert amounts(run(spec, [*HISTORY, change("d", 3)])["orders"]) == {1: 10, 2: 20}


@pytest.mark.parametrize("transform", ["open_orders", *in_spark("status = 'open'")])
def test_filter_of_events_ignores_them_but_not_tombstones(transform):
    values = [(1, "open"), (2, "open"), (1, "paid")]
    records = [Record({"status": status, "amount": 5}, {"id": key}) for key, status in values]
    assert amounts(run(spec_of(transform, EVENTS), [*records, Record(None, {"id": 2})])["orders"]) == {1: 5}


@pytest.mark.parametrize(
    ("transform", "cause"),
    [
        ("other_key", "key or order is not passed on unchanged"),
        ("no_snapshots", "metadata"),
        ("skips_an_offset", "metadata"),
        ("filter_in_python", "does not show"),
        pytest.param("op <> 'r'", "metadata", marks=pytest.mark.slow),
        pytest.param(
            "select id + 1 as id, status, amount from records where status = 'open'", "key", marks=pytest.mark.slow
        ),
    ],
)
def test_drop_that_identifies_no_row_is_refused(transform, cause):
    spec, first = spec_of(transform), change("c", 1, "open", 10)
    assert len(run(spec, [first])["orders"]) == 1
    with pytest.raises(TransformError, match=f"record orders-0 offset 1: .* sink 'orders'.*{cause}"):
        run(spec, [first, change("r", 1, "paid", 10)])


def test_filtering_an_order_does_not_delete_the_row_of_another_key():
    by_amount = [Upsert("orders", key="amount bigint", columns="id bigint, status string", order="id")]
    with pytest.raises(TransformError, match="Kafka key"):
        run(spec_of("open_or_deleted", sinks=by_amount), [change("c", 1, "paid", 1)])


def test_loading_resumes_when_the_transform_marks_deletions(sandbox):
    box = sandbox(spec_of("other_key"))
    box.commit(HISTORY[:3])
    with pytest.raises(TransformError, match="return a row with _deleted set to true"):
        box.commit(HISTORY[3:])
    box.deploy(spec_of("other_key_marked"))
    box.commit()
    assert amounts(box.query("table orders")) == {4: 30}


@pytest.mark.parametrize("transform", ["sums", *in_spark("select amount from records", "sum_frames")])
def test_total_that_ignores_deletions_is_refused(transform):
    with pytest.raises(TransformError, match="does not read _deleted, so sink 'sums'"):
        run(spec_of(transform, sinks=SUMS), HISTORY[:1])


@pytest.mark.parametrize("transform", ["sums_of_events", *in_spark("not _deleted", "op <> 'd'")])
def test_total_of_events_loads(transform):
    assert run(spec_of(transform, sinks=SUMS), HISTORY)["sums"] == [{"amount_sum": 70}]
