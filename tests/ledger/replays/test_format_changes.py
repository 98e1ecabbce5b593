"""Required fields, reordered columns and corrected fields in replays and releases."""

import re
import shlex
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest
from typer.testing import CliRunner

from ratchet import Accumulate, Append, Csv, Debezium, Json, KafkaConnect, Periods, Upsert
from ratchet.cli import app
from ratchet.errors import ReplayLoss
from ratchet.testing import Record
from tests.ledger.erasure.sandbox import ErasingSandbox

from . import test_losses
from .test_losses import CLOUD, cloud, column, event, pair, refusal, shop

loaded = test_losses.loaded
slow = pytest.mark.slow
BIG = 2**40


@pytest.fixture
def command(monkeypatch):
    def run(box, line):
        monkeypatch.setattr("ratchet.spec.loading.load_pipeline", lambda _: box.spec)
        monkeypatch.setattr("ratchet.commands.context.ledger_url", lambda: box.url)
        monkeypatch.setattr("ratchet.commands.release.optional_spark_url", lambda: None)
        return CliRunner().invoke(app, shlex.split(line), catch_exceptions=False)

    return run


def advised_command(message):
    return re.search("`ratchet (.*?)`", str(message))[1].replace("…", "intended")


def dead_letters(box):
    return len(box.query("table ratchet.dead_letters"))


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize(
    ("before", "after", "value", "name"),
    [
        ("v int", "v int, region string not null", 1, "region"),
        ("v int", "v int, region string from _headers.region not null", 1, "region"),
        ("v int", "v int from other not null", None, "v"),
        ("v struct<a: int>", "v struct<a: int, b: int not null>", {"a": 1}, "v.b"),
        ("v array<struct<a: int>>", "v array<struct<a: int, b: struct<a: int> not null>>", [{"a": 1}], "v.b"),
    ],
)
def test_a_new_required_field_keeps_the_history(loaded, before, after, value, name):
    box = loaded(shop(Json(f"id int, {before}")), [{"id": n, "v": value} for n in range(200)])
    box.deploy(shop(Json(f"id int, {after}")))
    refusal(box, f"in 200 records.*Declare {name} without `not null`")
    box.deploy(shop(Json(f"id int, {after.replace(' not null', '')}")))
    box.replay(1)
    assert column(box, "id") == list(range(200))


@slow
def test_a_key_may_become_required_only_if_it_was_read(loaded):
    box = loaded(shop(Json("id int")), [{"id": 1}, Record({"id": 2}, key="7")])
    box.deploy(shop(Json("id int"), key="k int not null"))
    refusal(box, "Declare k without")
    for key in "k int", "renamed int not null":
        box.deploy(shop(Json("id int"), key=key))
        box.replay(1)
    assert column(box, "id") == [2]


@slow
def test_an_erasure_after_a_new_required_field_keeps_other_customers(postgres):
    def spec(added=""):
        return shop(Json(f"id int{added}"), keep_records="forever")

    with ErasingSandbox(spec(), postgres.ledger_url) as box:
        box.commit([{"id": n} for n in range(200)])
        box.deploy(spec(", region string not null"))
        box.erase_records(id=0)
        box.commit()
        assert column(box, "id") == list(range(1, 200))


@slow
@pytest.mark.parametrize(
    ("before", "after", "note"),
    [
        ("string", "int", "a secret"),
        ("string", "int", "a secret, wanted int not null"),
        ("map<string, string>", "map<string, int>", {"secret": "x"}),
    ],
)
def test_the_error_stores_no_value(postgres, before, after, note):
    old, new = (shop(each, keep_records="forever") for each in pair(Json, f"note {before}", f"note {after}"))
    with ErasingSandbox(old, postgres.ledger_url) as box:
        box.commit([{"id": 1, "note": note}])
        box.deploy(new)
        refusal(box, f"offset 0: column note does not fit, wanted {after}")
        assert box.tables_with("secret") == {"ratchet.kept_chunks"}


@slow
@pytest.mark.parametrize("swapped", [Csv("id int, b int, a int"), Csv("id int, a int, b int", names="id,b,a")])
def test_reordered_csv_columns_need_acceptance(loaded, swapped):
    columns = "id int, a int, b int"
    box = loaded(shop(Csv(columns), columns), [b"1,5,", b"2,6,7"])
    box.deploy(shop(swapped, columns))
    refusal(box, "column a is null where it had a value, in 1 record.*restore that order")
    box.replay(1, accept_loss=True)
    assert (column(box, "a"), column(box, "b")) == ([None, 7], [5, 6])


@slow
@pytest.mark.parametrize(
    ("before", "after", "records"),
    [
        (
            "shipped string from created",
            "shipped string from shipped_on",
            [{"created": "a"}, {"created": "b", "shipped_on": "new"}],
        ),
        ("fax string", "email string", [{"fax": "a"}, {"fax": "b", "email": "new"}]),
        ("fax string", "email string", [{"fax": "a"}, {"email": "new"}]),
    ],
)
def test_accepting_the_loss_is_the_first_advice_if_both_fields_occur(loaded, before, after, records):
    old, new = (shop(Json(f"id int, {each}"), f"id int, {each.split()[0]} string") for each in (before, after))
    box = loaded(old, [{"id": n} | record for n, record in enumerate(records)])
    box.deploy(new)
    refusal(box, r"--accept-loss.*If the field was renamed")
    box.replay(1, accept_loss=True)
    assert column(box, after.split()[0]) == [None, "new"]


@slow
def test_dropping_an_earlier_name_is_not_a_correction(loaded):
    box = loaded(shop(Json("id int, v int from cost or price")), [{"id": 1, "price": 1}, {"id": 2, "cost": 2}])
    box.deploy(shop(Json("id int, v int from cost")))
    refusal(box, "from cost or price.*--accept-loss")


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize(
    ("declare", "encode", "row", "action"),
    [
        (Json, dict, {"n": BIG, "price": 5}, "release"),
        (Json, dict, {"n": BIG, "price": 5}, "replay"),
        (Json, dict, {"price": BIG}, "release"),
        (Debezium, event, {"n": BIG, "price": 5}, "release"),
        (cloud, lambda row: CLOUD | {"data": row}, {"n": BIG, "price": 5}, "release"),
        (lambda columns: Json(columns, quoted_numbers="cost" in columns), dict, {"price": "5"}, "release"),
    ],
)
def test_a_dead_letter_keeps_its_renamed_field(loaded, declare, encode, row, action):
    def spec(columns):
        return shop(declare(columns), Upsert("t", key="id int", columns="price bigint"), Json("id int"))

    box = loaded(spec("n int, price int"), [Record(encode(row), key={"id": 1})])
    box.deploy(spec("n bigint, price bigint from cost"))
    with pytest.raises(ReplayLoss, match="in 1 record") as raised:
        getattr(box, action)(1)
    box.commit()
    assert (column(box, "price"), dead_letters(box)) == ([], 1)
    box.deploy(spec("n bigint, " + re.search("declare the column as `(.*?)`", str(raised.value))[1]))
    getattr(box, action)(1)
    assert (column(box, "price"), dead_letters(box)) == ([int(row["price"])], 0)
    assert box.verify() == []


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("is_replayed", [False, True])
def test_a_late_payment_keeps_its_amount(loaded, is_replayed):
    def spec(field):
        value = Json(f"id int, at timestamp not null, amount int from {field}")
        close = Periods("at", every=timedelta(1), lateness=timedelta(0))
        return shop(value, Accumulate("t", key="id int", sum="amount int"), close=close)

    at = datetime(2025, 3, 1, tzinfo=UTC)
    box = loaded(spec("price"), [{"id": 1, "at": at, "price": 10}])
    box.close_periods(at + timedelta(5))
    late = box.commit([{"id": 1, "at": at, "price": 5}])
    box.deploy(spec("cost"))
    if is_replayed:
        box.replay(late)
    with pytest.raises(ReplayLoss, match="--late --accept-loss"):
        box.release(late, late=True)
    box.deploy(spec("cost or price"))
    box.release(late, late=True)
    assert column(box, "amount_sum") == [15]


@slow
def test_a_widened_decimal_is_released_at_its_scale(loaded):
    def spec(digits, **scales):
        columns = f"id int, v decimal({digits})"
        return shop(KafkaConnect(columns, decimals="precise", scales=scales), columns)

    box = loaded(spec("3,2"), [{"id": 1, "v": "BOI="}])
    box.deploy(spec("12,4"))
    with pytest.raises(ReplayLoss, match=r"scales=\{'v': 2\}"):
        box.release(1)
    box.deploy(spec("12,4", v=2))
    box.release(1)
    assert column(box, "v") == [Decimal("12.5")]


@slow
@pytest.mark.parametrize(
    ("before", "after", "record"),
    [
        (*pair(Json, "v int from name", "v int from amount"), {"id": 1, "name": "text"}),
        (*pair(Json, "v int from typo not null", "v int"), {"id": 1}),
        (*pair(Csv, "v int, note string", "note string, v int"), b"1,text,"),
        (Csv("id int, v int"), Json("id int, v int"), {"id": 1}),
    ],
)
def test_a_wrong_format_had_no_value_to_lose(loaded, before, after, record):
    box = loaded(shop(before, "id int, v int"), [record])
    box.deploy(shop(after, "id int, v int"))
    box.release(1)
    assert column(box, "id") == [1]


@slow
def test_a_release_previews_and_accepts_the_loss(loaded, command):
    sink = Append("t", columns="id bigint, v int")
    box = loaded(shop(Json("id int, v int"), sink), [{"id": 1, "v": 1}, {"id": BIG, "v": 5}])
    box.deploy(shop(Json("id bigint, v int from w"), sink))
    preview = command(box, "release shop --error 'column id' --dry-run")
    command(box, "release shop --error 'column id' --reason widened")
    with pytest.raises(ReplayLoss) as raised:
        box.commit()
    assert preview.exit_code and str(raised.value) in preview.output
    accept = advised_command(raised.value)
    assert "1 of 1 dead letter would succeed" in command(box, f"{accept} --dry-run").output
    command(box, accept)
    box.commit()
    assert column(box, "v") == [1, None]
