"""Which kept records an erasure selects."""

import json
from io import BytesIO

import fastavro
import pytest

from ratchet import Append, Avro, CloudEvents, Csv, Debezium, Json, KafkaConnect, Pipeline, Route, Topic, Upsert
from ratchet.errors import IllegalMove, KeptRecordsDamaged, SettingsError
from ratchet.formats.envelope import Envelope
from ratchet.formats.projection import project
from ratchet.formats.registry import client
from ratchet.ledger.topics import Topics
from ratchet.operate.deletion import record_search
from ratchet.operate.deletion.record_conditions import Conditions
from ratchet.operate.deletion.record_matcher import Matcher, Reading
from ratchet.testing import Record
from ratchet.testing.records import batch_of
from tests.ledger.replays.test_kept_schemas import CASES, CONNECTION, REGISTERED, declare, registry  # noqa: F401

from .sandbox import ALICE, BOB, FIELDS, LATEST, order, spec_of

slow = pytest.mark.slow
SCHEMA = {
    "type": "record",
    "name": "r",
    "fields": [{"name": "customer", "type": "string"}, {"name": "amount", "type": ["null", "int"]}],
}
REQUIRED = f"{FIELDS} not null"
EVENT = {"specversion": "1.0", "id": "1", "source": "s", "type": "t"}
UUID = "0e37df36-f698-11e6-8dd4-cb9ced3df976"


def avro(row):
    fastavro.schemaless_writer(buffer := BytesIO(), SCHEMA, row)
    return buffer.getvalue()


def matches(source, records, **fields):
    return (
        Matcher("t", [Reading(source, Conditions(fields).values_in(source.columns))], {})
        .compare(batch_of(records))
        .matches.tolist()
    )


def locations(result):
    return "\n".join(f"{copy.location}: {copy.removal}" for copy in result.copies)


@pytest.mark.parametrize(
    ("value", "encode"),
    [
        (Json(REQUIRED), dict),
        (Json(REQUIRED, document="whole"), dict),
        (KafkaConnect(REQUIRED), dict),
        (Debezium(REQUIRED), lambda row: {"op": "c", "after": row}),
        (CloudEvents("type string", data=Json(REQUIRED)), lambda row: EVENT | {"data": row}),
        (Csv("amount int, customer string"), "{amount},{customer}".format_map),
        (Avro(REQUIRED, schema=json.dumps(SCHEMA)), avro),
    ],
)
def test_dead_letters_match_in_each_format(value, encode):
    rows = [{"customer": name, "amount": amount} for name in (ALICE, BOB) for amount in (1, None)]
    records = [*(Record(encode(row), key=1) for row in rows), Record(b"\xff", key=2), Record(None, key=2)]
    source = Topic("t", value=value, key="id int")
    assert matches(source, records, customer=ALICE) == [True, True, False, False, False, False]
    assert matches(source, records, id="2") == [False, False, False, False, True, True]


@pytest.mark.parametrize(
    ("kind", "path", "text", "same", "other"),
    [
        ("bigint", "c", "17", 17, 170),
        ("decimal(9,2)", "c", "1.5", 1.50, 15),
        ("uuid", "c", UUID.upper(), UUID, UUID.replace("0", "1")),
        ("date", "c", "2013-03-01", "2013-03-01", None),
        ("string", "c", "Zoë", "Zoë", "zoë"),
        ("binary", "c", "\\x00ff", b"\x00\xff", b"\x00"),
        ("struct<id: int>", "c.id", "7", {"id": 7}, None),
    ],
)
def test_values_are_compared_by_type(kind, path, text, same, other):
    assert matches(Topic("t", value=Json(f"c {kind}")), [{"c": same}, {"c": other}], **{path: text}) == [True, False]


@pytest.mark.parametrize(
    ("given", "error"),
    [
        ({"amount": ALICE}, "not a valid int"),
        ({"email": ALICE}, "no topic declares email"),
        ({"customer": ""}, "is empty"),
        ({"_txid": "3"}, "identify no record"),
        ({"_offset": "3"}, "ambiguous"),
        ({"_key": f"\\x{ALICE}"}, "not hexadecimal"),
        ({"_key": "k", "_txid": "5-3"}, "a range"),
        ({"_key": "k", "_partition": "-1"}, "whole number"),
        ({"_key": "k", "_topic": "other"}, "not 'other'"),
        ({"customer": ALICE}, "Reword --reason"),
    ],
)
def test_invalid_input(given, error):
    with pytest.raises(SettingsError, match=error) as raised:
        Conditions.parse(spec_of(), Topics.one("t"), given, {"t": spec_of().source}).check_reason(f"asked by {ALICE}")
    assert ALICE not in str(raised.value)


@pytest.mark.all
def test_remaining_records_by_key_and_position(open_box, monkeypatch):
    box = open_box(spec_of())
    box.commit([order(1, ALICE), Record(f"{{{ALICE}", key=2), Record({"customer": BOB, "for": ALICE}, key=3)])
    report = locations(box.erase_records(customer=ALICE))
    assert "1 kept record that could not be decoded" in report and "2 other kept records with the value" in report
    assert "_txid=1 _topic=shop _partition=0 _offset=1" in report
    assert box.erase_records(_txid=1, _topic="shop", _partition=0, _offset=1).rows == {1: 1}
    with monkeypatch.context() as patch, pytest.raises(IllegalMove, match="erase in parts"):
        patch.setattr(record_search, "MAX_RECORDS", 0)
        box.erase_records(_key=3)
    with pytest.raises(IllegalMove, match="changed during the search"):
        box.erase_records(_key=3, confirm=lambda _: box.erase_records(_key="\\x33"))
    box.commit([order(4, BOB)])
    assert box.ids("orders") == [4] and not box.tables_with(ALICE) and box.verify() == []
    box.query("delete from ratchet.kept_chunks")
    with pytest.raises(KeptRecordsDamaged):
        box.erase_records(customer=BOB)


@slow
def test_record_with_other_customers_is_refused(open_box):
    box = open_box(spec_of(value=Csv(FIELDS, rows="lines")))
    box.commit([Record(f"{ALICE},1\n{ALICE},2", key=1), Record(f"{BOB},3\n{ALICE},4", key=2)])
    before = box.dump()
    with pytest.raises(IllegalMove, match="1 matching record also has rows.*_offset=1$"):
        box.erase_records(customer=ALICE)
    assert box.dump() == before
    box.erase_records(_partition=0, _offset=1)
    box.erase_records(customer=ALICE)
    box.commit([Record(f"{BOB},3", key=2)])
    assert box.ids("orders") == [2] and not box.tables_with(ALICE)


@pytest.mark.all
def test_tombstones_go_unless_a_row_would_return(open_box):
    box = open_box(spec_of(LATEST, tombstones="delete", keep_records=None))
    box.commit([order(3, ALICE), order(5, BOB)])
    box.deploy(spec_of(LATEST, tombstones="delete"))
    box.commit([order(987654321, ALICE), order(2, BOB), order(2, ALICE), order(3, ALICE), order(4, BOB)])
    box.commit([*(Record(None, key=number) for number in (987654321, 2, 3, 5)), order(5, ALICE)])
    result = box.erase_records(customer=ALICE)
    assert result.rows == {2: 3, 3: 2}
    assert "2 kept deletions" in locations(result) and "transaction 1, without kept records" in locations(result)
    assert box.erase_records(_key=3).rows == {}
    box.commit()
    assert box.ids("latest") == [4] and not box.tables_with("987654321") and box.verify() == []


@pytest.mark.all
def test_deletion_events(open_box):
    def change(op, number, customer):
        row = {"customer": customer, "amount": 1}
        return Record({"op": op, "before" if op == "d" else "after": row}, key=number)

    box = open_box(spec_of(LATEST, value=Debezium(FIELDS)))
    box.commit([change("c", 1, ALICE), change("c", 2, ALICE), change("c", 3, BOB), change("c", 4, BOB)])
    box.commit([change("d", 1, ALICE), Record(None, key=1), change("d", 2, ""), change("d", 3, BOB)])
    assert box.erase_records(customer=ALICE).rows == {1: 2, 2: 3}
    box.commit()
    assert box.ids("latest") == [4] and not box.tables_with(ALICE)


@slow
def test_field_under_its_earlier_name(open_box):
    box = open_box(spec_of())
    box.commit([order(1, ALICE)])
    box.deploy(spec_of(value=Json("customer string from buyer not null, amount int")))
    assert box.erase_records(customer=ALICE).rows == {1: 1}


@pytest.mark.all
def test_routes(open_box):
    columns = {"orders": f"id int, {FIELDS}", "visits": "id int, customer string", "people": "id int, email string"}
    routes = [
        Route(source=Topic(name, value=Json(each)), sinks=[Append(name, columns=each)])
        for name, each in columns.items()
    ]
    box = open_box(Pipeline(name="shop", routes=routes, keep_records="forever"))
    rows = [{"id": number, "customer": name, "email": name} for number, name in enumerate((ALICE, BOB))]
    box.commit([Record(row, topic=topic) for row in rows for topic in columns])
    with pytest.raises(IllegalMove, match="add _topic=orders,visits"):
        box.erase_records(customer=ALICE)
    result = box.erase_records(customer=ALICE, _topic="orders,visits")
    assert result.topics == {"orders": 1, "visits": 1} and "records of topic people" in locations(result)
    assert box.erase_records(email=ALICE).topics == {"people": 1}
    box.commit()
    assert [box.ids(name) for name in columns] == [[1]] * 3 and not box.tables_with(ALICE)


@pytest.mark.all
@pytest.mark.parametrize("name", ["protobuf", "debezium"])
def test_without_the_schema_registry(open_box, registry, name):  # noqa: F811
    value, record = REGISTERED[name]
    box = open_box(declare(value), endpoints={CONNECTION: registry.endpoint})
    box.commit([record, b"invalid"])
    registry.schemas = None
    client._known.clear()
    assert box.erase_records(a=1).rows == {1: 1}
    box.commit()
    assert box.query("table rows") == []


@pytest.mark.all
@pytest.mark.parametrize("name", CASES)
def test_each_column_decodes_alone(name):
    case = CASES[name]
    source = Topic("t", value=case.format)
    batch = batch_of([Record(each, headers=dict(case.headers)) for each, rows in case.values.items() if rows])
    whole = Envelope(source).open(batch).rows
    for column in source.columns:
        alone = Envelope(project(source, [column])).open(batch).rows
        cells = [set(map(str, rows.select(["_offset", column.name]).to_pylist())) for rows in (alone, whole)]
        assert cells[0] == cells[1]


@pytest.mark.slow
def test_history_does_not_gain_an_erased_birthday(open_box):
    columns = "customer string, born date"
    sinks = Append("people", columns=columns), Upsert("latest", key="id int", columns=columns)
    box = open_box(spec_of(*sinks, value=Json(columns)))
    box.commit([Record({"customer": ALICE, "born": "1971-04-23"}, key=1)])
    box.erase_records(customer=ALICE, born="1971-04-23")
    box.commit()
    assert not box.tables_with("1971-04-23")
