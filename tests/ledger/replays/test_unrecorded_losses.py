"""If the ledger lacks the formats of a code version, its stored values protect a replay."""

from decimal import Decimal

import pyarrow as pa
import pyarrow.compute as pc
import pytest

from ratchet import Accumulate, Append, Debezium, First, Json, KafkaConnect, Upsert
from ratchet.testing import Record

from . import test_losses
from .test_losses import CLOUD, DESCRIBED, cloud, column, event, refusal, shop

loaded = test_losses.loaded
pytestmark = pytest.mark.slow
V, AMOUNT = "v decimal(12,4)", "id int, amount double"
RECORDS = [{"id": 1, "v": "BOI="}, b"broken", {"id": 2, "v": "AA=="}, {"id": 3}, {"id": 4, "v": "/w=="}]
"""At scale 2, the values are 12.50, 0, null and -0.01."""
RESCALED, UNCONFIRMED = r"at scale 2 and .* in 2 records.*'v': 2", "at scale 4, which neither .*--dry-run"


def copied(rows: pa.Table):
    return {"t": rows.append_column("amount", rows["v"].cast("float64"))}


def renamed(rows: pa.Table):
    return {"t": rows.append_column("amount", rows["v"])}


def tripled(rows: pa.Table):
    return {"t": rows.append_column("amount", pc.multiply(rows["v"].cast("float64"), 3))}


def blanked(rows: pa.Table):
    return {"t": rows.append_column("amount", pa.nulls(len(rows), "float64"))}


def spec(value, sink, transform=None, **options):
    return shop(value, sink, transform=transform and f"{__name__}:{transform}", **options)


def connect(scale, more=""):
    return KafkaConnect(f"id int not null, {V}{more}", scales={"v": scale} if scale else {})


def forget_drift(box):
    box.query("set session_replication_role = replica; update ratchet.slices set drift = null")


@pytest.mark.parametrize(
    ("sink", "transform", "scale", "match"),
    [
        (f"id int, {V}", None, 4, RESCALED),
        (First("t", key="id int not null", columns=V), None, None, RESCALED),
        (Accumulate("t", key="id int", sum=V), None, 4, UNCONFIRMED),
        (AMOUNT, "copied", 4, UNCONFIRMED),
        (Accumulate("t", key="id int", sum="amount decimal(12,4)"), "renamed", None, UNCONFIRMED),
    ],
)
def test_only_the_stored_scale_is_replayed(loaded, sink, transform, scale, match):
    box = loaded(spec(connect(2), sink, transform), RECORDS, recorded=False)
    before = box.query("table t order by id")
    box.deploy(spec(connect(scale), sink, transform))
    refusal(box, match)
    box.deploy(spec(connect(2), sink, transform, private=True))
    box.replay(1)
    assert box.query("table t order by id") == before


def test_a_transform_fix_is_replayed(loaded):
    box = loaded(spec(connect(2), f"{AMOUNT}, {V}", "tripled"), RECORDS, recorded=False)
    box.deploy(spec(connect(2), f"{AMOUNT}, {V}", "copied"))
    box.replay(1)
    assert column(box, "amount") == [12.5, 0, None, -0.01]


def test_a_scale_that_cannot_be_checked_needs_acceptance(loaded):
    box = loaded(spec(connect(4), AMOUNT, "tripled"), RECORDS[:1], recorded=False)
    box.deploy(spec(connect(4), AMOUNT, "copied"))
    refusal(box, UNCONFIRMED)
    box.replay(1, accept_loss=True)
    assert column(box, "amount") == [0.125]


@pytest.mark.parametrize("record", [DESCRIBED, {"id": 1, "v": 12.5}])
def test_a_record_with_its_own_scale_needs_no_check(loaded, record):
    box = loaded(spec(connect(2), AMOUNT, "tripled"), [record], recorded=False)
    box.deploy(spec(connect(4), AMOUNT, "copied"))
    box.replay(1)
    assert column(box, "amount") == [12.5]


@pytest.mark.parametrize("transform", [None, "copied"])
def test_an_added_decimal_is_filled(loaded, transform):
    box = loaded(spec(KafkaConnect("id int"), "id int"), RECORDS[:1], recorded=False)
    box.deploy(spec(connect(2), f"id int, {V}", transform))
    box.replay(1)
    assert column(box, "v") == [Decimal("12.5")]


def test_released_rows_do_not_confirm_the_scale_of_the_others(loaded):
    records = [RECORDS[0], *[{"id": 2, "v": "BOI=", "w": "x"}] * 3]
    box = loaded(spec(connect(2, ", w int"), f"id int, {V}"), records, recorded=False)
    box.deploy(spec(connect(4), f"id int, {V}"))
    box.release(1)
    refusal(box, "at scale 2 .* in 1 record")


@pytest.mark.parametrize(
    ("kind", "value"),
    [("double", "BOI="), ("array<decimal(12,4)>", ["AQ==", "ZA=="]), ("struct<a: decimal(12,4)>", {"a": "BOI="})],
)
def test_a_mirror_with_superseded_and_deleted_rows(loaded, kind, value):
    def mirror(scale, **options):
        sink = Upsert("t", key="id int", columns=f"v {kind}")
        return spec(Debezium(f"v {kind}", scales={"v": scale}), sink, key="id int", **options)

    deletion = {"op": "d", "before": {"v": value}, "after": None, "source": {}}
    records = [*(Record(event({"v": value}), key=key) for key in "112"), Record(deletion, key="2")]
    box = loaded(mirror(2), records, recorded=False)
    before = column(box, "v")
    box.deploy(mirror(4))
    refusal(box, "at scale 2")
    box.deploy(mirror(2, private=True))
    box.replay(1)
    assert column(box, "v") == before


@pytest.mark.parametrize(
    ("sink", "transform", "has_drift", "match"),
    [
        ("id int, v int", None, False, "from cost or price"),
        (Accumulate("t", key="id int", sum="v int"), None, False, "v is null"),
        (AMOUNT, "copied", False, "from cost or price"),
        (AMOUNT, "tripled", True, "from cost or price"),
        (Accumulate("t", key="id int", max="amount int"), "renamed", True, "from cost or price"),
    ],
)
def test_a_field_that_no_sink_stores_by_name(loaded, sink, transform, has_drift, match):
    records = [{"id": 1, "price": 17, "other": 4}, *({"id": n, "cost": 20} for n in (2, 3, 4))]
    box = loaded(spec(Json("id int, v int from price"), sink, transform), records, recorded=False)
    if not has_drift:
        forget_drift(box)
    before = box.query("table t order by id")
    box.deploy(spec(Json("id int, v int from cost"), sink, transform, private=not has_drift))
    refusal(box, match)
    box.deploy(spec(Json("id int, v int from cost or price"), sink, transform))
    box.replay(1)
    after = box.query("table t order by id")
    assert after[0] == before[0] and None not in after[1].values()


@pytest.mark.parametrize(
    ("declare", "record"), [(cloud, CLOUD), (lambda columns: Json(columns, rows="array"), [{"id": 2}, CLOUD["data"]])]
)
def test_the_earlier_field_is_named_within_an_envelope(loaded, declare, record):
    sink = Append("t", columns="id int, v int")
    box = loaded(spec(declare("id int, v int from a"), sink), [record], recorded=False)
    forget_drift(box)
    box.deploy(spec(declare("id int, v int from b"), sink))
    refusal(box, "from b or a")


def test_a_renamed_member(loaded):
    before, after = (f"id int, v struct<{name}: int>" for name in "ab")
    box = loaded(spec(Json(before), before), [{"id": 1, "v": {"a": 5}}], recorded=False)
    box.deploy(spec(Json(after), after))
    refusal(box, "v.b is null")


@pytest.mark.parametrize("has_drift", [True, False])
def test_a_transform_may_clear_values_beside_optional_and_undeclared_fields(loaded, has_drift):
    value = Json("id int, v int, optional int")
    box = loaded(spec(value, AMOUNT, "copied"), [{"id": 1, "v": 5, "copy": 5, "other": 9}], recorded=False)
    if not has_drift:
        forget_drift(box)
    box.deploy(spec(value, AMOUNT, "blanked"))
    box.replay(1)
    assert column(box, "amount") == [None]
