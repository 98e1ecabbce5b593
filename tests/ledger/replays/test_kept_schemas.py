"""Replays and releases of kept records, after the schema registry has changed or gone."""

import json
import re
from base64 import b64encode
from contextlib import ExitStack
from uuid import uuid4

import pyarrow as pa
import pytest

from ratchet import (
    Append,
    Avro,
    CloudEvents,
    Debezium,
    Json,
    KafkaConnect,
    MaxDeadLetters,
    Pipeline,
    Protobuf,
    Topic,
)
from ratchet.errors import KeptRecordsDamaged, RatchetError, ReplayLoss
from ratchet.formats.registry import client
from ratchet.ledger.records import kept
from ratchet.ledger.topics import Topics
from ratchet.operate.replays import schemas
from ratchet.testing import Record, Sandbox
from ratchet.testing.records import batch_of
from tests.formats import test_conformance, test_connect_types, test_debezium, test_debezium_avro, wireformat
from tests.formats.test_registry import CONNECTION, UNKNOWN, answering, datum, framed


def record_type(*names):
    return {"type": "record", "name": "R", "fields": [{"name": name, "type": "long"} for name in names]}


def avro(schema):
    return {"schema": json.dumps(schema)}


def referring(name, subject):
    return {"references": [{"name": name, "subject": subject, "version": 1}]}


AB, BA, GUID = record_type("a", "b"), record_type("b", "a"), uuid4()
BODY, VALUE = datum(AB, {"a": 1, "b": 2}), framed(1, AB, {"a": 1, "b": 2})
PROTO = 'syntax = "proto3"; '
SCHEMAS = {
    "1": avro(AB),
    str(GUID): avro(AB),
    "2": avro({"type": "record", "name": "Outer", "fields": [{"name": "r", "type": "R"}]}) | referring("R", "inner"),
    "inner": avro(AB),
    "3": {"schema": PROTO + 'import "r.proto"; message O { R r = 1; }', "schemaType": "PROTOBUF"}
    | referring("r.proto", "proto"),
    "proto": {"schema": PROTO + "message R { int64 a = 1; }", "schemaType": "PROTOBUF"},
    "4": {"schema": "{}", "schemaType": "JSON"},
    "5": avro(record_type("k")),
    "6": {"schema": test_debezium_avro.schema_of("postgres")},
}
AVRO = Avro("a bigint", registry=CONNECTION)
REGISTERED = {
    "avro": (AVRO, VALUE),
    "guid": (AVRO, Record(BODY, headers={"__value_schema_id": b"\1" + GUID.bytes})),
    "apicurio": (AVRO, Record(BODY, headers={"apicurio.value.contentId": (1).to_bytes(8)})),
    "references": (Avro("a bigint from r.a", registry=CONNECTION), b"\0\0\0\0\2" + BODY),
    "protobuf": (
        Protobuf("a bigint from r.a", registry=CONNECTION),
        b"\0\0\0\0\3\0" + wireformat.sized(1, wireformat.number(1, 1)),
    ),
    "json": (Json("a bigint", registry=CONNECTION), framed(4, None, {"a": 1})),
    "wrapped": (Avro("a bigint", registry=CONNECTION, unwrap=["base64"]), b64encode(VALUE)),
    "connect": (KafkaConnect("a bigint", registry=CONNECTION), VALUE),
    "debezium": (
        Debezium("a bigint from id", registry=CONNECTION),
        b"\0\0\0\0\6" + test_debezium_avro.values("postgres")[1][5:],
    ),
    "cloudevents": (
        CloudEvents("id string", data=AVRO),
        Record(VALUE, headers=dict(test_conformance.BINARY_MODE) | {"content-type": "application/avro"}),
    ),
}
CASES = {
    name: suite.case
    for module in (test_conformance, test_connect_types, test_debezium)
    for name, suite in vars(module).items()
    if name.startswith("Test") and hasattr(suite, "case")
}


def every(records: pa.Table) -> dict[str, pa.Table]:
    return {"rows": records.drop_columns("_deleted")}


def declare(value, columns="a bigint", **source):
    source = Topic("t", value=value, **source)
    transform = f"{__name__}:every" if source.deletes else None
    return Pipeline(
        name="p", source=source, transform=transform, sinks=[Append("rows", columns=columns)], keep_records="forever"
    )


@pytest.fixture
def registry(monkeypatch):
    monkeypatch.setattr(client, "RETRY_SECONDS", 0)
    monkeypatch.setattr(client, "_known", {})

    def answer(path):
        if server.schemas is None:
            return 503, "gone"
        schema = server.schemas.get(re.search(r"/(?:ids|guids|subjects)/([^/?]+)", path)[1])
        return (200, schema) if schema else UNKNOWN

    with answering(answer) as server:
        server.schemas = dict(SCHEMAS)
        yield server


@pytest.fixture
def loaded(postgres, registry):
    with ExitStack() as stack:

        def load(spec, *records):
            box = stack.enter_context(Sandbox(spec, postgres.ledger_url, endpoints={CONNECTION: registry.endpoint}))
            box.commit(records)
            client._known.clear()
            return box

        yield load


def values(box, column="a"):
    return [row[column] for row in box.query("select * from rows order by _offset")]


@pytest.mark.all
@pytest.mark.parametrize("name", REGISTERED)
def test_replay_without_the_registry(loaded, registry, name):
    declared, record = REGISTERED[name]
    box = loaded(declare(declared), record)
    registry.schemas = None
    registry.requests.clear()
    box.replay(1)
    assert values(box) == [1] and registry.requests == []


@pytest.mark.all
@pytest.mark.parametrize("name", CASES)
def test_every_format_is_replayed_from_kept_records(loaded, name):
    case = CASES[name]
    columns = ", ".join(f"{column.name} {column.type}" for column in case.format.written)
    box = loaded(declare(case.format, columns), *(Record(each, headers=dict(case.headers)) for each in case.values))

    def contents():
        rows = box.query("select to_jsonb(rows) - '_writer' as row from rows order by _offset, _n")
        return rows, box.query('select "offset", error from ratchet.dead_letters order by 1')

    before = contents()
    assert len(before[0]) == sum(len(rows or ()) for rows in case.values.values())
    box._records[:] = [None] * len(box._records)
    box.replay(1)
    assert contents() == before and box.verify() == []


@pytest.mark.all
def test_each_transaction_keeps_its_meaning_of_an_id(loaded, registry):
    box = loaded(declare(AVRO), VALUE)
    box.commit([VALUE])
    registry.schemas["1"] = avro(BA)
    box.commit([framed(1, BA, {"a": 3, "b": 4})])
    for txid in (1, 3):
        box.replay(txid)
    assert values(box) == [1, 1, 3] and len(box.query("table ratchet.kept_schemas")) == 2
    with box._ledger.begin() as conn:
        kept.delete(conn, "p", 1)
    assert box.query("select txid from ratchet.kept_schema_ids order by 1") == [{"txid": 2}, {"txid": 3}]


@pytest.mark.all
def test_unknown_id_is_looked_up_again_only_by_a_release(loaded, registry):
    box = loaded(declare(AVRO), VALUE, framed(9, BA, {"a": 3, "b": 4}))
    for registry.schemas in (None, {"9": avro(AB)}):
        box.replay(1)
        assert values(box) == [1]
    registry.schemas = {"9": avro(BA)}
    box.release(1)
    registry.schemas = None
    box.replay(1)
    assert values(box) == [1, 3]


@pytest.mark.slow
def test_release_and_loss_check_without_the_registry(loaded, registry):
    narrow = declare(Avro("a int", registry=CONNECTION), "a int")
    box = loaded(narrow, VALUE, framed(1, AB, {"a": 2**40, "b": 0}), framed(9, AB, {"a": 9, "b": 0}))
    registry.schemas = None
    box.deploy(declare(AVRO))
    box.release(1)
    assert values(box) == [1, 2**40]
    box.deploy(declare(Avro("a bigint from renamed", registry=CONNECTION)))
    with pytest.raises(ReplayLoss):
        box.replay(1)


@pytest.mark.slow
def test_later_spec_decodes_the_keys(loaded, registry):
    key = framed(5, record_type("k"), {"k": 7})
    registry.schemas[str(GUID)] = SCHEMAS["5"]
    by_header = Record(VALUE, key[5:], {"__key_schema_id": b"\1" + GUID.bytes})
    box = loaded(declare(AVRO), Record(VALUE, key), by_header)
    registry.schemas = None
    box.deploy(declare(AVRO, "a bigint, k bigint", key=Avro("k bigint", registry=CONNECTION)))
    box.replay(1)
    assert values(box, "k") == [7, 7]


@pytest.mark.slow
def test_binary_keys_cause_few_requests(loaded, registry):
    box = loaded(declare(AVRO), *(Record(VALUE, (n << 32).to_bytes(8)) for n in range(1, 100)))
    assert values(box) == [1] * 99 and len(registry.requests) < 10


@pytest.mark.slow
def test_new_connection_id_replaces_a_wrong_registry(loaded, registry):
    registry.schemas["1"] = avro(BA)
    box = loaded(declare(AVRO), VALUE)
    assert values(box) == [2]
    registry.schemas["1"], box._endpoints = avro(AB), {"corrected": registry.endpoint}
    box.deploy(declare(Avro("a bigint", registry="corrected")))
    box.replay(1)
    assert values(box) == [1]


@pytest.mark.slow
def test_aborted_epoch_keeps_no_schema(loaded, registry):
    box = loaded(declare(AVRO).model_copy(update={"gates": [MaxDeadLetters(0)]}))
    registry.schemas["1"] = SCHEMAS["4"]
    with pytest.raises(RatchetError, match="dead letter"):
        box.commit([VALUE])
    registry.schemas["1"] = avro(AB)
    box.deploy(declare(AVRO))
    box.commit()
    box.replay(1)
    assert values(box) == [1]


@pytest.mark.slow
def test_copied_schemas_are_used_and_checked(loaded, registry):
    declared, record = REGISTERED["wrapped"]
    box = loaded(declare(declared), record)
    box.query("delete from ratchet.kept_schema_ids")
    with box._ledger.begin() as conn:
        endpoints = schemas.endpoints_for(conn, box.spec, 1, box._endpoints)
        list(schemas.collect(box.spec, Topics.one("p"), endpoints, [batch_of([record])]))
        schemas.store(conn, box.spec, 1, endpoints)
    registry.schemas = None
    box.replay(1)
    box.query("update ratchet.kept_schemas set definition = replace(definition, 'long', 'int')")
    with pytest.raises(KeptRecordsDamaged, match="kept schema"):
        box.replay(1)
    assert values(box) == [1]
