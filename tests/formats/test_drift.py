"""Undeclared and vanished fields in every structured format, and the declarations suggested for them."""

import gzip
import json
from datetime import UTC, date, datetime
from decimal import Decimal
from functools import partial
from io import BytesIO

import pytest
from fastavro import schemaless_writer
from msgspec import msgpack

from ratchet import Append, Avro, CloudEvents, Csv, Debezium, Json, KafkaConnect, MessagePack, Pipeline, Protobuf, Topic
from ratchet.formats.envelope import Envelope
from ratchet.spark.execution.tally import Tally
from ratchet.testing import Record, run
from ratchet.testing.records import batch_of

from .wireformat import number, sized, text

AT = datetime(2026, 3, 1, tzinfo=UTC)
AVRO = {
    "type": "record",
    "name": "Order",
    "fields": [
        {"name": "id", "type": "long"},
        {"name": "day", "type": {"type": "int", "logicalType": "date"}},
        {"name": "fee", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
        {"name": "ratio", "type": "double"},
    ],
}
PROTO = """syntax = "proto3";
message Order { int64 id = 1; string city = 2; Item item = 3; repeated Item more = 4; message Item { int32 n = 1; } }"""
FEE = {"field": "fee", "type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}}
ROW = {"type": "struct", "fields": [{"field": "id", "type": "int64"}, FEE]}
EVENT = {
    "schema": {"type": "struct", "fields": [{**ROW, "field": "after"}]},
    "payload": {"op": "c", "after": {"id": 1, "fee": "BNI="}, "source": {"lsn": 7}},
}


def avro(row):
    schemaless_writer(buffer := BytesIO(), AVRO, row)
    return buffer.getvalue()


def opened(value, records, private=False, **options):
    return Envelope(Topic("orders", value=value, **options), private=private).open(batch_of(records))


def counts(drift):
    return {each.field: each.rows for each in drift.undeclared}


CASES = {
    "json": (
        Json,
        b'{"id": 1, "ID": true, "fee": 0.10, "paid-at": "2026-03-01T00:00Z", "_key": "k", "nothing": null}',
        {"id_2": True, "fee": Decimal("0.10"), "paid_at": AT, "key": "k"},
    ),
    "array": (partial(Json, rows="array"), b'[{"id": 1, "n": 2}, {"id": 2}]', {"n": 2}),
    "wrapped": (partial(Json, unwrap=["gzip", "lines"]), gzip.compress(b'{"id": 1, "n": 2}\n{"id": 2}'), {"n": 2}),
    "messagepack": (MessagePack, msgpack.encode({"id": 1, "at": AT, "b": b"\0", 5: 1}), {"at": AT, "b": b"\0"}),
    "csv": (partial(Csv, rows="lines", header=True), "city,id,empty\nZoë,1,\n".encode(), {"city": "Zoë"}),
    "avro": (
        partial(Avro, schema=json.dumps(AVRO)),
        avro({"id": 1, "day": date(2026, 3, 1), "fee": Decimal("-1.50"), "ratio": 0.1}),
        {"day": date(2026, 3, 1), "fee": Decimal("-1.50"), "ratio": 0.1},
    ),
    "protobuf": (
        partial(Protobuf, schema=PROTO, message="Order"),
        number(1, 1) + text(2, "東京") + sized(3, number(1, 4)) + sized(4, number(1, 5)) + number(9, 1),
        {"city": "東京", "item": '{"n": 4}', "more": ['{"n": 5}']},
    ),
    "debezium": (Debezium, EVENT, {"fee": Decimal("12.34")}),
    "connect": (
        partial(KafkaConnect, deleted="__deleted"),
        {"schema": ROW, "payload": {"id": 1, "fee": "BNI=", "__deleted": "false"}},
        {"fee": Decimal("12.34")},
    ),
    "cloudevents": (
        lambda columns: CloudEvents("type string", data=Json(columns)),
        {"specversion": "1.0", "id": "e", "source": "s", "type": "t", "data": {"id": 1, "n": 2}},
        {"n": 2},
    ),
}


@pytest.mark.parametrize(("declare", "record", "expected"), CASES.values(), ids=CASES)
def test_suggested_columns_read_the_new_fields(declare, record, expected):
    before = opened(declare("id bigint"), [record, b"\xff"])
    after = opened(declare(f"id bigint, {before.drift.columns}"), [record])
    assert after.dead["error"].to_pylist() == []
    assert after.rows.drop_columns(before.rows.schema.names).to_pylist()[0] == expected
    assert after.drift.columns == "" and not after.drift.vanished


def test_nested_fields():
    value = Json("city string from to.city, items array<struct<sku: string>>, tags map<string, int>, extra json")
    items = [{"sku": "a", "n": 1}, {"n": 2}]
    drift = opened(
        value, [{"to": {"city": "x", "zip": "1"}, "items": items, "tags": {"a": 1}, "extra": {"b": 1}}]
    ).drift
    assert counts(drift) == {"items[].n": 1, "to.zip": 1}
    assert list(drift.describe_undeclared()) == [
        "topic orders has 2 undeclared fields: items[].n (in 1), to.zip (in 1), of 1 sampled row. Either add "
        "`to_zip string from to.zip` to the format's columns (a sink takes only the name and type) and extend the "
        "enclosing type or schema for items[].n, or set Topic(ignored_fields=…)"
    ]


def test_key_fields_and_deletions_are_no_drift():
    value, key = Debezium("n int"), KafkaConnect("id int")
    insert = Record({"op": "c", "after": {"id": 1, "n": 2}}, key={"id": 1})
    deletion = Record({"op": "d", "before": {"id": 1, "filler": ""}}, key={"id": 1})
    drift = opened(value, [insert, deletion], key=key).drift
    assert drift.sampled == 1 and not drift.has_findings
    assert opened(value, [deletion], key=key).drift is None


def test_ignored_fields_are_not_reported_or_hashed():
    def spec(*ignored):
        topic = Topic("orders", value=Json("id int, rare int, a int from meta.a"), ignored_fields=ignored)
        return Pipeline(name="orders", source=topic, sinks=[Append("orders", columns="id int")])

    records = [{"id": None, "new": 1, "meta": {"a": 1, "b": 2}}]
    (everything,), (rest,) = run(spec(), records).drift, run(spec("meta.*", "rare", "ne"), records).drift
    assert counts(everything) == {"meta.b": 1, "new": 1} and [each.field for each in everything.vanished] == ["rare"]
    assert counts(rest) == {"new": 1} and not rest.vanished
    assert run(spec("*"), records).drift == ()
    assert spec("*").code_hash == spec().code_hash


@pytest.mark.parametrize("has_field", [lambda n: n == 5999, lambda n: n % 10 == 3, lambda n: 2000 < n < 2200])
def test_sample_covers_the_batch(has_field):
    drift = opened(Json("id int"), [{"id": n, "new": 1} if has_field(n) else {"id": n} for n in range(6000)]).drift
    assert drift.columns == "new bigint" and drift.sampled == 100


@pytest.mark.parametrize(("count", "every"), [(100, 4), (11, 11), (25, 25)])
def test_large_records_are_sampled(count, every):
    for first in range(every):
        orders = ({"id": n, "coupon": "a"} if n % every == first else {"id": n} for n in range(count))
        records = [{"order": order, "text": "x" * 10_000} for order in orders]
        drift = opened(Json("order struct<id: int>, text string"), records).drift
        assert [each.field for each in drift.undeclared] == ["order.coupon"]


def test_later_batches_are_sampled():
    envelope, tally = Envelope(Topic("orders", value=Json("id int"))), Tally()
    for record in ({"a": 1}, {"a": 1}, {"a": 1, "b": True}):
        tally.opened(envelope.open(batch_of([record] * 500)))
    assert counts(tally.drift[0]) == {"a": 112, "b": 6} and tally.drift[0].columns == "a bigint, b boolean"


def test_failed_sample_keeps_the_rows(monkeypatch):
    monkeypatch.setattr("ratchet.formats.json.guard.GuardedJson.all_fields", lambda *_: 1 / 0)
    result = opened(Json("id int"), [{"id": 1, "new": 2}])
    assert result.rows["id"].to_pylist() == [1] and result.drift.sampled == 0


def test_hostile_fields_are_bounded_and_printable():
    odd = b'{"id": 1, "a\\u0000\\n": 1, "b": 1e9999999999999999999999, "c": %b}' % (b"9" * 5000)
    many = {"id": 2, "d" * 1000: 1, "": 1} | {f"user_{n}": n for n in range(300)}
    result = opened(Json("id int"), [odd, b'{"id": 3, "e": 1e999999999, "f": -1e-999999999}', many])
    (message,) = result.drift.describe_undeclared()
    assert result.rows.num_rows == 3 and (result.drift.undeclared_count, len(result.drift.undeclared)) == (307, 50)
    assert message.isprintable() and len(message) < 3000
    assert Json(result.drift.columns).fields


@pytest.mark.parametrize(
    ("first", "second", "kind"),
    [
        (1, 2.5, "decimal(18,6)"),
        (2.5, 0.00000123, "decimal(21,9)"),
        (2.5, 1 / 3, "double"),
        ("2026-03-01T00:00Z", "soon", "string"),
        (1, [1], "json"),
        (True, False, "boolean"),
    ],
)
def test_tasks_are_combined(first, second, kind):
    tallies = Tally(), Tally()
    for tally, record in zip(tallies, ({"a": 1, "x y": first}, {"c": 1, "x y": second}), strict=True):
        tally.opened(opened(Json("a int, b int, c int"), [record]))
    (drift,) = Tally.sum(tally.to_json() for tally in tallies).drift
    assert drift.columns == f'x_y {kind} from "x y"' and counts(drift) == {'"x y"': 2}
    assert [(each.column, each.rows) for each in drift.vanished] == [("b", 2)]
