"""`_branch` tells the records of an Avro union apart, and `ratchet init` declares it."""

import json
from datetime import date
from io import BytesIO

import pytest
from fastavro import schemaless_writer

from ratchet import Avro, Topic
from ratchet.formats.avro.inference import infer
from ratchet.formats.avro.schema import parse_unmodified
from ratchet.formats.envelope import Envelope
from ratchet.testing import Sandbox
from ratchet.testing.records import batch_of

from .test_drafts import apicurio as apicurio
from .test_drafts import framed
from .test_drafts import init as init
from .test_local_times import column


def record(name, **fields):
    return {"type": "record", "name": name, "fields": [{"name": field, "type": kind} for field, kind in fields.items()]}


PAID, REFUNDED = record("shop.Paid", cents="int"), record("shop.Refunded", cents="long", reason="string")
UNION = [PAID, REFUNDED]
EVENTS = [("shop.Paid", {"cents": 5}), ("shop.Refunded", {"cents": 5, "reason": "late"})]
NAMES = [name for name, _ in EVENTS]
ROWS = [{"_branch": name, "reason": None, **fields} for name, fields in EVENTS]


def encoded(schema, value):
    schemaless_writer(buffer := BytesIO(), schema, value)
    return buffer.getvalue()


def read(columns, schema, values):
    return column(Avro(columns, schema=json.dumps(schema)), [encoded(schema, value) for value in values])


def inferred(schema):
    return ", ".join(map(str, infer(parse_unmodified(json.dumps(schema))).columns))


@pytest.mark.parametrize(
    ("schema", "values", "expected"),
    [
        (record("E", v=["null", *UNION]), [{"v": each} for each in (*EVENTS, None)], [*ROWS, None]),
        (record("E", v={"type": "array", "items": UNION}), [{"v": EVENTS}], [ROWS]),
        (record("E", v={"type": "map", "values": UNION}), [{"v": {"a": EVENTS[1]}}], [[("a", ROWS[1])]]),
        (record("E", w=["null", PAID], v=["shop.Paid", REFUNDED]), [{"w": None, "v": each} for each in EVENTS], ROWS),
        (UNION, EVENTS, ROWS),
    ],
    ids=["field", "array", "map", "reference", "top level"],
)
def test_inferred_columns_keep_the_name(schema, values, expected):
    assert read(inferred(schema).replace("value struct", "v struct"), schema, values) == expected


def test_fields_of_different_types_are_json():
    schema = record("E", v=[record("A", x="int"), record("B", x="string"), record("C")])
    assert inferred(schema) == "v struct<_branch: string not null, x: json> not null"


def test_name_as_a_column():
    assert read("v string from event._branch", record("E", event=UNION), [{"event": each} for each in EVENTS]) == NAMES
    assert read("v string from event._branch", record("E", event=["null", PAID]), [{"event": EVENTS[0]}]) == NAMES[:1]
    for columns in ("v string from _branch", "v string from _branch, cents bigint"):
        assert read(columns, UNION, EVENTS) == NAMES


def test_other_unions_are_unchanged():
    color = {"type": "enum", "name": "Color", "symbols": ["RED"]}
    schema = record("E", event=UNION, color=color, v=record("V", a=["null", "Color"], b=["null", "shop.Paid"]))
    value = {"event": EVENTS[0], "color": "RED", "v": {"a": "RED", "b": {"cents": 1}}}
    assert read("kind string from event._branch, v json", schema, [value]) == ['{"a": "RED", "b": {"cents": 1}}']


def test_name_beside_a_connect_type():
    day = {"type": "int", "connect.name": "io.debezium.time.Date"}
    schema = record("E", v=[record("A", day=day), record("B", day=day)])
    rows = read("v struct<_branch: string, day: date>", schema, [{"v": ("B", {"day": 1})}])
    assert rows == [{"_branch": "B", "day": date(1970, 1, 2)}]


@pytest.mark.all
def test_registered_union_is_loaded(init, apicurio, postgres):
    schema = record("E", v=UNION)
    values = [framed(apicurio.register("events", schema), encoded(schema, {"v": each})) for each in EVENTS]
    endpoints = {"r": apicurio.endpoint}
    draft = init(values, "--registry", "r", "--subject", "events", registry=apicurio.endpoint)
    assert "_branch has the name" in draft.text
    with Sandbox(draft.spec, postgres.ledger_url, endpoints=endpoints) as box:
        box.commit(values)
        assert [row["v"] for row in box.query("select v from t order by _offset")] == ROWS
    resolved = Avro("v string from v._branch", registry="r", schema=json.dumps(record("E", v=UNION[::-1])))
    opened = Envelope(Topic("t", value=resolved), endpoints=endpoints).open(batch_of(values))
    assert opened.rows["v"].to_pylist() == NAMES
