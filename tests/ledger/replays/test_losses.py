"""A replay keeps the old rows if the current format would lose or rescale their values."""

import gzip
import json
import re
from contextlib import ExitStack
from decimal import Decimal
from functools import partial

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
import pytest

from ratchet import (
    Accumulate,
    Append,
    Avro,
    CloudEvents,
    Csv,
    Debezium,
    Json,
    KafkaConnect,
    MessagePack,
    Pipeline,
    Protobuf,
    Route,
    Topic,
    Upsert,
)
from ratchet.errors import ReplayLoss
from ratchet.ledger.connection import Ledger
from ratchet.operate.replays import replay
from ratchet.operate.replays.diff import differences
from ratchet.testing import Record
from tests.ledger.mirrors.remedies import AcceptingSandbox

slow = pytest.mark.slow


@pytest.fixture
def loaded(postgres):
    with ExitStack() as stack:

        def load(spec, records):
            box = stack.enter_context(AcceptingSandbox(spec, postgres.ledger_url))
            box.commit(records)
            return box

        yield load


def shop(value, sink="id int", key=None, **options):
    sinks = [Append("t", columns=sink) if isinstance(sink, str) else sink]
    return Pipeline(name="shop", source=Topic("shop", value=value, key=key), sinks=sinks, **options)


def event(row):
    return {"op": "c", "before": None, "after": row, "source": {}}


def column(box, name):
    return [row[name] for row in box.query("select * from t order by id")]


def refusal(box, match):
    def contents():
        return [box.query(f"table {table} order by 1") for table in ("t", "ratchet.dead_letters")]

    before = contents()
    with pytest.raises(ReplayLoss, match=match) as raised:
        box.replay(1)
    box.commit()  # The replay is given up, so this does not retry it.
    assert contents() == before
    assert box.verify() == []
    return str(raised.value)


def to_amount(rows: pa.Table):
    return {"t": rows.append_column("amount", rows.column(1))}


def unchanged(rows: pa.Table):
    return {"t": rows}


def rejecting(rows: pa.Table):
    return {"t": rows.filter(pc.field("id") == 1), "dead_letters": rows.filter(pc.field("id") != 1)}


FORMATS = {
    "debezium": (Debezium, event),
    "json": (Json, dict),
    "array": (lambda columns: Json(columns, rows="array"), lambda row: [row]),
    "connect": (KafkaConnect, dict),
    "msgpack": (MessagePack, msgspec.msgpack.encode),
}


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize(
    ("kind", "declaration"),
    [
        ("debezium", "cost int"),
        ("debezium", "price int from cost"),
        ("json", "price int from cost"),
        ("json", "cost int not null"),
        ("array", "cost bigint not null"),
        ("connect", "cost int"),
        ("msgpack", "price int from cost not null"),
    ],
)
def test_a_renamed_field_needs_its_earlier_name(loaded, kind, declaration):
    declare, encode = FORMATS[kind]

    def spec(ddl):
        name = ddl.split()[0]
        renamed = {"cost": "price"} if name == "cost" else {}
        return shop(declare(ddl), Upsert("t", key="id int", columns=f"{name} bigint", renamed=renamed), "id int")

    # The rename falls within the transaction, so neither field is absent from all of its records.
    rows = [encode({"id": 1, "price": 10}), b"broken", encode({"id": 2, "cost": 20})]
    box = loaded(spec("price int"), [Record(row, key=str(n)) for n, row in enumerate(rows)])
    box.deploy(spec(declaration))
    message = refusal(box, r"had a value, in 1 record \(shop-0 offset 0")
    box.deploy(spec(re.search("declare the column as `(.*?)`", message)[1]))
    box.replay(1)
    assert column(box, declaration.split()[0]) == [10, 20]


@slow
def test_a_transform_does_not_hide_a_rename(loaded):
    def spec(field):
        return shop(
            Json(f"id int, {field} int"),
            Accumulate("t", key="id int", sum="amount int"),
            transform=f"{__name__}:to_amount",
        )

    box = loaded(spec("price"), [{"id": 1, "price": 10}])
    box.deploy(spec("cost"))
    refusal(box, "column cost .*price")


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("kind", ["debezium", "connect"])
def test_a_changed_scale_needs_acceptance(loaded, kind):
    declare, encode = FORMATS[kind]

    def spec(digits, **scales):
        ddl = f"v decimal({digits})"
        return shop(declare(ddl, decimals="precise", scales=scales), Upsert("t", key="id int", columns=ddl), "id int")

    box = loaded(spec("10,2"), [Record(encode({"id": 1, "v": "BOI="}), key="1")])
    box.deploy(spec("12,4", v=4))
    refusal(box, r"at scale 2 and is now read at scale 4.*scales=\{'v': 2\}")
    box.deploy(spec("12,4", v=2))
    box.replay(1)
    assert column(box, "v") == [Decimal("12.50")]
    box.deploy(spec("12,4", v=4))
    box.replay(1, accept_loss=True)
    box.replay(1)
    assert column(box, "v") == [Decimal("0.1250")]


def avro(name):
    fields = [{"name": "id", "type": "int"}, {"name": name, "type": "int"}]
    return Avro("id int, v int", schema=json.dumps({"type": "record", "name": "r", "fields": fields}))


def protobuf(field):
    schema = 'syntax = "proto3"; message M { int32 id = 1; optional int32 a = 2; optional int32 b = 3; }'
    return Protobuf(f"id int, v int from {field}", schema=schema, message="M")


def pair(declare, before, after):
    return declare(f"id int, {before}"), declare(f"id int, {after}")


def cloud(columns):
    return CloudEvents("type string", data=Json(columns))


CLOUD = {"specversion": "1.0", "id": "7", "source": "/s", "type": "t", "data": {"id": 1, "a": 5}}
DECIMAL = {"field": "v", "type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}}
DESCRIBED = {"schema": {"type": "struct", "fields": [DECIMAL]}, "payload": {"id": 1, "v": "BOI="}}
LOSSES = {
    "narrower type": (*pair(Json, "v bigint", "v int"), {"id": 1, "v": 2**40}, "rejects.*column v"),
    "unfit new column": (*pair(Json, "v int", "v int, w int"), {"id": 1, "w": "x"}, "rejects.*column w"),
    "other format": (Csv("id int"), Json("id int"), b"1", "rejects"),
    "envelope": (cloud("id int"), Json("id int from payload.id"), CLOUD, "column id is null"),
    "member": (*pair(Json, "v struct<a: int>", "v struct<b: int>"), {"id": 1, "v": {"a": 1}}, "v.b is null"),
    "element": (
        *pair(Json, "v array<struct<a: int>>", "v array<struct<b: int>>"),
        {"id": 1, "v": [None, {"a": 1}]},
        "v.b",
    ),
    "map": (*pair(Json, "v map<string, int>", "w map<string, int>"), {"id": 1, "v": {"a": 1}}, "from w or v"),
    "header": (
        *pair(Json, "v int from _headers.a", "v int from _headers.b"),
        Record({"id": 1}, headers={"a": "1"}),
        "v is null",
    ),
    "nested scale": (
        *pair(partial(KafkaConnect, decimals="precise"), "v array<decimal(9,2)>", "v array<decimal(9,3)>"),
        {"id": 1, "v": ["BOI="]},
        "scale 3",
    ),
    "other names": (
        Csv("id int, v int", names="id,v,x"),
        Csv("id int, w int", names="id,x,w"),
        b"1,5,",
        "restore that order",
    ),
    "avro schema": (avro("v"), avro("w"), b"\x02\x04", "v is null"),
    "protobuf": (protobuf("a"), protobuf("b"), b"\x08\x01\x10\x05", "from b or a"),
    "cloud event": (*pair(cloud, "a int", "b int"), CLOUD, "from b or a"),
}


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize(("before", "after", "record", "match"), LOSSES.values(), ids=LOSSES)
def test_a_loss_stops_the_replay(loaded, before, after, record, match):
    box = loaded(shop(before, transform=f"{__name__}:unchanged"), [record])
    box.deploy(shop(after, transform=f"{__name__}:unchanged"))
    refusal(box, match)
    box.replay(1, accept_loss=True)
    assert box.query("select state from ratchet.transactions where revision = 2") == [{"state": "COMMITTED"}]


INTENDED = {
    "not null": (*pair(Json, "v int", "v int not null"), {"id": 1}, []),
    "member not null": (*pair(Json, "v struct<a: int>", "v struct<a: int not null>"), {"id": 1, "v": {}}, []),
    "renamed and not null": (*pair(Json, "v int", "w int from v not null"), {"id": 1}, []),
    "limit": (
        Json("id int", unwrap="gzip"),
        Json("id int", unwrap="gzip", unwrap_limit=2),
        gzip.compress(b'{"id": 1}'),
        [],
    ),
    "added column": (*pair(Json, "v int", "v int, w int"), {"id": 1, "v": 1, "x": 1}, [1]),
    "removed column": (*pair(Json, "v int, w int", "v int"), {"id": 1, "w": 1}, [1]),
    "exchanged column": (*pair(Json, "v int", "w int"), {"id": 1, "v": 1}, [1]),
    "corrected path": (*pair(Json, "v int from net", "v int from gross"), {"id": 1, "net": 1, "gross": 2}, [1]),
    "corrected spelling": (*pair(Json, "prize int", "price int"), {"id": 1}, [1]),
    "renamed column": (*pair(Json, "v int", "w int from v, x int"), {"id": 1, "v": 1}, [1]),
    "null marker": (Csv("id int, v string"), Csv("id int, v string", null="NA"), b"1,NA", [1]),
    "scale with a schema": (*pair(KafkaConnect, "v decimal(9,2)", "v decimal(12,4)"), DESCRIBED, [1]),
    "scale of a JSON number": (*pair(KafkaConnect, "v decimal(9,2)", "v decimal(12,4)"), {"id": 1, "v": 12.5}, [1]),
}


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize(("before", "after", "record", "ids"), INTENDED.values(), ids=INTENDED)
def test_an_intended_change_is_replayed(loaded, before, after, record, ids):
    box = loaded(shop(before), [b"\xff", record])
    assert column(box, "id") == [1]
    box.deploy(shop(after, private=True))
    box.replay(1)
    assert column(box, "id") == ids


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@pytest.mark.parametrize(
    ("stored", "added", "transform"),
    [("", "w int", None), (", v int", "w string", None), ("", "w string", f"{__name__}:unchanged")],
)
def test_an_added_column_can_be_unrelated_to_a_removed_one(loaded, stored, added, transform):
    records = [{"id": 1, "v": 5}, {"id": 2, "v": 6, "w": 7 if added == "w int" else "7"}]
    box = loaded(shop(Json("id int, v int"), f"id int{stored}", transform=transform), records)
    box.deploy(shop(Json(f"id int, {added}"), f"id int, {added}", transform=transform))
    if stored:
        refusal(box, "the removed column t.v has a value")
    box.replay(1, accept_loss=bool(stored))
    assert column(box, "w") == [None, records[1]["w"]]


@pytest.mark.all
@pytest.mark.parametrize(("stored", "transform"), [("price", None), ("amount", f"{__name__}:to_amount")])
def test_an_added_column_cannot_replace_stored_values_with_nulls(loaded, stored, transform):
    before = shop(Json("id int, price int"), f"id int, {stored} int", transform=transform)
    box = loaded(before, [{"id": 1, "price": 5}])
    box.deploy(shop(Json("id int, amount int"), "id int, amount int"))
    refusal(box, "from amount or price")


@slow
def test_a_transform_may_reject_records(loaded):
    box = loaded(shop(Json("id int, v bigint")), [{"id": 1}, {"id": 2, "v": 2**40}])
    box.deploy(shop(Json("id int, v bigint"), transform=f"{__name__}:rejecting"))
    box.replay(1)
    box.deploy(shop(Json("id int, v int")))
    box.replay(1)
    assert column(box, "id") == [1]


@slow
def test_a_corrected_decoder_rejects_loaded_records_only_with_consent(loaded):
    box = loaded(shop(KafkaConnect("id int")), [{"id": 1}])
    box._records[0] = {"id": "unreadable today"}
    box.query("set session_replication_role = replica; update ratchet.transactions set decoder_version = 3")
    refusal(box, "rejects")
    box.replay(1, accept_loss=True)
    assert column(box, "id") == []


@slow
def test_released_records_count_as_loaded(loaded):
    box = loaded(shop(Json("id int, v int")), [{"id": 1}, {"id": 2, "v": "secret"}])
    box.deploy(shop(Json("id int, v string")))
    box.release(1)
    box.deploy(shop(Json("id int, v string from w")))
    refusal(box, "v is null.*offset 1")
    box.deploy(shop(Json("id int, v int"), private=True))
    assert "secret" not in refusal(box, "rejects.*offset 1")


@slow
def test_each_route_and_key_is_compared(loaded):
    def spec(field):
        plain = Route(Topic("a", value=Json("id int")), sinks=[Append("u", columns="id int")])
        source = Topic("b", value=Json("v int"), key=Json(f"id int from {field}"))
        return Pipeline(name="shop", routes=[plain, Route(source, sinks=[Append("t", columns="id int")])])

    box = loaded(spec("k"), [Record({"id": 1}, topic="a"), Record(b"x", topic="b"), Record({}, {"k": 2}, topic="b")])
    box.deploy(spec("other"))
    refusal(box, r"in 1 record \(b-0 offset 2\)")


@slow
def test_acceptance_holds_only_for_the_requesting_code(loaded):
    box = loaded(shop(Json("id int")), [{"id": 1}])
    with Ledger(box.url) as ledger:
        replay.ask(ledger, box.spec, 1, 1, "harmless", "test", accept_loss=True)
        box.deploy(shop(Json("id int from other")))
        with pytest.raises(ReplayLoss):
            box.commit()
        for accept_loss in (False, True, False):
            replay.ask(ledger, box.spec, 1, 1, "intended", "test", accept_loss=accept_loss)
    box.commit()
    assert column(box, "id") == [None]


@slow
@pytest.mark.parametrize(
    ("before", "after"), [("price int", "price int, cost int"), ("price int, cost int", "cost int")]
)
def test_a_sinks_rename_links_two_declared_fields(loaded, before, after):
    box = loaded(shop(Json(f"id int, {before}"), "id int, price int"), [{"id": 1, "price": 10}])
    box.deploy(shop(Json(f"id int, {after}"), Append("t", columns="id int, cost int", renamed={"cost": "price"})))
    refusal(box, "from cost or price")


@slow
def test_a_dry_run_counts_the_values_of_removed_columns(loaded):
    box = loaded(shop(Json("id int, v int"), "id int, v int"), [{"id": 1, "v": 5}, {"id": 2}])
    box.deploy(shop(Json("id int")))
    with Ledger(box.url) as ledger:
        (result,) = differences(ledger, box.spec, lambda *_: None, 1, 1, accept_loss=True)
    assert "1 would lose the value of the removed column v" in str(result.sinks[0])
