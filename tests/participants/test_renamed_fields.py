"""A renamed field stops its pipeline before its column becomes null, and sparse or mixed events do not."""

import random

import pyarrow as pa
import pyarrow.compute as pc
import pytest

from ratchet import Accumulate, Append, Debezium, Json, KafkaConnect, Pipeline, Topic, Upsert
from ratchet.errors import Refused
from ratchet.testing import Record
from ratchet.values.field_history import Findings, History, Lack
from tests.formats.connect_records import change

from .readers import tuples

OLD = [{"id": n, "amount": 1, "trace": "t"} for n in range(100)]
NEW = {"id": 100, "amount_cents": 20, "trace": "t"}
BOTH, NULL = {**NEW, "amount": 20}, {**OLD[0], "amount": None}


def totals(columns="amount int", ignored=(), **options):
    source = Topic("t", value=Json(f"id int, {columns}"), ignored_fields=ignored)
    return Pipeline(name="t", source=source, sinks=[Accumulate("sums", sum="amount int", count="n")], **options)


def log(columns):
    return Pipeline(name="t", source=Topic("t", value=Json(columns)), sinks=[Append("log", columns=columns)])


@pytest.mark.parametrize(
    ("commits", "corrected", "expected"),
    [
        ([[*OLD, NEW]], totals("amount int from amount_cents or amount"), 120),
        ([OLD[:60], OLD[60:], [NEW]], totals(ignored=["amount"]), 100),
    ],
)
def test_rename_is_refused_until_the_spec_decides(sandbox, commits, corrected, expected):
    box = sandbox(totals())
    with pytest.raises(Refused, match="t-0 offset 100 lacks the field amount, .*: amount_cents\\.") as caught:
        for records in commits:
            box.commit(records)
    assert "from amount_cents or amount`" in str(caught.value) and "ignored_fields=['amount']" in str(caught.value)
    box.deploy(corrected)
    box.commit()
    assert tuples(box, "select amount_sum, n from sums") == [(expected, 101)]


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize(
    "commits",
    [
        pytest.param([[*OLD[:99], NEW]], id="too few"),
        pytest.param([OLD, [{"id": 1, "trace": "t"}], [NEW]], id="optional"),
        pytest.param([[*OLD, {"id": 1, "trace": "t"}]], id="no new field"),
        pytest.param([OLD, [BOTH], [BOTH]], id="both names"),
        pytest.param([[BOTH, *OLD], [NEW]], id="both from the start"),
        pytest.param([[NULL, {"id": 1}, NULL, *OLD], [BOTH], [NEW]], id="optional and nullable"),
        pytest.param([OLD, [{**NEW, "amount": None}]], id="sent as null"),
    ],
)
def test_either_change_alone_loads(sandbox, commits):
    box = sandbox(totals())
    for records in commits:
        box.commit(records)
    assert tuples(box, "select n from sums") == [(sum(map(len, commits)),)]


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize(
    "commits",
    [
        pytest.param([OLD, [BOTH] * 150, [NEW]], id="three commits"),
        pytest.param([OLD, [*[BOTH] * 150, NEW]], id="new name first"),
        pytest.param([[*OLD, *[BOTH] * 150], [NEW]], id="old name last"),
        pytest.param([[*OLD, *[BOTH] * 150, NEW]], id="one commit"),
        pytest.param([[NULL, *OLD[1:]], [BOTH] * 150, [NEW]], id="nullable"),
    ],
)
def test_rename_in_two_steps_is_refused(sandbox, commits):
    box = sandbox(totals())
    with pytest.raises(Refused, match="offset 250 lacks the field amount, .*: amount_cents\\."):
        for records in commits:
            box.commit(records)
    box.deploy(totals("amount int from amount_cents or amount"))
    box.commit()
    assert tuples(box, "select amount_sum, n from sums") == [(151 * 20 + 100 - (NULL in commits[0]), 251)]


@pytest.mark.parametrize(
    ("columns", "record", "path"),
    [
        ("payment struct<cents: int, method: string>", lambda inner: {"payment": inner}, "payment.method"),
        ("items array<struct<cents: int, method: string>>", lambda inner: {"items": [inner] * 2}, r"items\[\].method"),
    ],
)
def test_renamed_member_is_refused(sandbox, columns, record, path):
    box = sandbox(log(columns))
    box.commit([{}, *[record({"cents": 1, "method": "visa"})] * 100])
    with pytest.raises(Refused, match=f"offset 102 lacks the field {path}, .*card_brand"):
        box.commit([{}, record({"cents": 1, "card_brand": "visa"})])
    box.deploy(log(columns.replace("method: string", "method: string, card_brand: string")))
    box.commit()
    assert tuples(box, "select count(*) from log") == [(103,)]


def test_renamed_member_is_read_into_its_own_column(sandbox):
    columns = "payment struct<method: string>"
    box = sandbox(log(columns))
    with pytest.raises(Refused, match="`… from payment.card_brand or payment.method`"):
        box.commit([*[{"payment": {"method": "visa"}}] * 100, {"payment": {"card_brand": "amex"}}])
    source = Topic("t", value=Json(f"{columns}, method string from payment.card_brand or payment.method"))
    box.deploy(Pipeline(name="t", source=source, sinks=[Append("log", columns=f"{columns}, method string")]))
    box.commit()
    assert tuples(box, "select method, count(*) from log group by 1 order by 1") == [("amex", 1), ("visa", 100)]


def test_nullable_column_of_a_source_table_is_watched(sandbox):
    def event(key, op="c", **row):
        return Record(change({"id": key, **row}, op), {"id": key})

    source = Topic("t", key=KafkaConnect("id int not null"), value=Debezium("note string"))
    box = sandbox(Pipeline(name="t", source=source, sinks=[Upsert("copy", key="id int", columns="note string")]))
    box.commit([event(0, "d"), *(event(key, note="x" if key % 2 else None) for key in range(100))])
    with pytest.raises(Refused, match="lacks the field note, .*: remark"):
        box.commit([event(1, note=None), event(2, remark="y")])


def test_private_pipeline_neither_names_nor_stores_the_new_field(sandbox):
    box = sandbox(totals(private=True))
    box.commit(OLD)
    with pytest.raises(Refused, match="from NEW_NAME or amount"):
        box.commit([NEW])
    stored = box.query(
        "select (select json_agg(s) from ratchet.slices s), (select json_agg(p) from ratchet.pipelines p) p"
    )
    assert "amount_cents" not in str(stored) and "trace" not in str(stored)


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize(("seed", "values"), [(0, [1]), (1, [1]), (2, [1, None]), (3, [1, None])])
def test_projection_of_mixed_events_loads(sandbox, seed, values):
    generator, names = random.Random(seed), [f"f{n}" for n in range(30)]
    kinds = [generator.sample(names, 6) for _ in range(8)]
    box = sandbox(log(", ".join(f"{name} int" for name in ["id", *names[:10]])))
    for size in (3, 40, 400, 1, 400)[:: (-1) ** seed]:
        fields = ([*kind[:4], *generator.sample([*kind, *names], 2)] for kind in generator.choices(kinds, k=size))
        box.commit([{"id": 1, **{name: generator.choice(values) for name in each}} for each in fields])
        names.append(f"added_after_{len(names)}")
        generator.choice(kinds)[0] = names[-1] if size == 400 else "f0"
    assert tuples(box, "select count(*) from log") == [(844,)]


def test_partitions_are_ordered_by_time():
    def renames(micros):
        findings = Findings(first={"amount": [(time, time) for time in range(100)]})
        findings.add(Findings(lacks={"amount": Lack((micros, 0), 1, {"digest": "cents"})}))
        return [*History().renames(findings)]

    assert renames(5) == [] and renames(500) == ["amount"]


@pytest.mark.parametrize(
    ("corrected", "expected"),
    [(totals("amount int from Amount or amount"), 5), (totals(ignored=["Amount"]), None)],
)
def test_misspelled_field_is_refused_in_its_first_load(sandbox, corrected, expected):
    box = sandbox(totals())
    with pytest.raises(Refused, match="no record has the field amount, but some have Amount.*from Amount or amount"):
        box.commit([{"id": 1, "Amount": 5}])
    box.deploy(corrected)
    box.commit()
    assert tuples(box, "select amount_sum, n from sums") == [(expected, 1)]


def test_kinds_of_events_may_spell_a_field_differently(sandbox):
    box = sandbox(log("user_id int"))
    box.commit([{"userId": 1}, {"user_id": 2}])
    box.commit([{"userId": 3}])
    assert tuples(box, "select count(*), count(user_id) as ids from log") == [(3, 1)]


def test_sent_null_does_not_hide_a_rename_in_its_batch(sandbox):
    box = sandbox(totals())
    box.commit(OLD)
    with pytest.raises(Refused, match="lacks the field amount"):
        box.commit([{**OLD[0], "amount": None}, *[NEW] * 200])


def in_cents(records: pa.Table):
    amount = pc.coalesce(records["amount_cents"], pc.multiply(records["amount"], pa.scalar(100, pa.int32())))
    return {"sums": records.drop_columns("amount").append_column("amount", amount)}


@pytest.mark.slow
def test_changed_unit_is_converted_in_a_transform(sandbox):
    box = sandbox(totals())
    with pytest.raises(Refused, match="If its unit or meaning changed too, declare the new field as another column"):
        box.commit([*OLD, NEW])
    box.deploy(totals("amount int, amount_cents int", transform=f"{__name__}:in_cents"))
    box.commit()
    assert box.query("select amount_sum from sums") == [{"amount_sum": 10_020}]
    box.commit([NEW])
    (drift,) = box.drift()
    assert "OTHER_NAME" in str([*drift.describe_vanished()]), "`trace` could be its new name"
    box.deploy(totals("amount int, amount_cents int", ["trace"], transform=f"{__name__}:in_cents"))
    box.commit([NEW])
    (advice,) = box.drift()[0].describe_vanished()
    assert "OTHER_NAME" not in advice and "ignored_fields" in advice
    box.replay(1)
    assert box.query("select amount_sum from sums") == [{"amount_sum": 10_060}]
