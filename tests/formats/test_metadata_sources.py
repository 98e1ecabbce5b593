"""After `from`, the name of a metadata column gives that metadata or is refused. It never silently reads a field."""

import re
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

from ratchet import (
    Append,
    Avro,
    Bytes,
    CloudEvents,
    Csv,
    Debezium,
    Json,
    KafkaConnect,
    MessagePack,
    Periods,
    Pipeline,
    Route,
    Text,
    Topic,
    Upsert,
    testing,
)
from ratchet.errors import SpecError
from ratchet.formats.envelope import HIDDEN
from ratchet.spec.columns import FieldPath
from ratchet.spec.stored_formats import from_json, to_json
from ratchet.testing import Record

NOW = datetime(2026, 3, 2, 9, 30, 0, 123_000, UTC)
AT = "at timestamp not null from _txn_time"
COLUMNS, TIMES = f"id int, {AT}", Append("times", columns="at timestamp")
AVRO = '{"type": "record", "name": "r", "fields": [{"name": "id", "type": "int"}]}'
EVENT = {"specversion": "1.0", "id": "e", "source": "s", "type": "t", "data": {"id": 1}}


def pipeline(value, sink=TIMES, key=None, **fields):
    return Pipeline(name="p", source=Topic("t", value=value, key=key), sinks=[sink], **fields)


def times(spec, *records):
    result = testing.run(spec, records, txn_time=NOW)
    assert result.dead_letters == {}
    return [row["at"] for row in result["times"]]


@pytest.mark.parametrize(
    ("value", "record"),
    [
        (Json(COLUMNS), {"id": 1, "_txn_time": "1999-01-01T00:00:00Z"}),
        (Json(AT), {}),
        (Json("id int, at timestamp(seconds) from _txn_time", timezone="Asia/Tokyo"), {"id": 1}),
        (Csv(f"{AT}, id int"), "1"),
        (Text(COLUMNS), "1"),
        (Bytes(f"raw binary, {AT}"), b"\xff"),
        (MessagePack(COLUMNS), b"\x81\xa2id\x01"),
        (Avro(COLUMNS, schema=AVRO), b"\x02"),
        (KafkaConnect(COLUMNS), {"id": 1}),
        (CloudEvents(f"type string, {AT}"), EVENT),
        (CloudEvents("type string", data=Json(COLUMNS)), EVENT),
    ],
)
def test_every_format_gives_the_transactions_time(value, record):
    assert times(pipeline(value), record) == [NOW]


def test_change_events_and_deletions_get_it():
    spec = pipeline(Debezium(f"n int, {AT}"), Upsert("times", key="id int", columns="at timestamp"), key="id int")
    events = [("1", "c", None, {"n": 1}), ("2", "c", None, {"n": 2}), ("1", "d", {"n": 1}, None)]
    records = [Record({"op": op, "before": old, "after": new, "source": {}}, key=key) for key, op, old, new in events]
    assert times(spec, *records) == [NOW]


def test_each_row_of_a_route_gets_it():
    route = Route(source=Topic("t", value=Json(COLUMNS, unwrap="lines")), sinks=[TIMES])
    assert times(Pipeline(name="p", routes=[route]), Record('{"id": 1}\n{"id": 2}', topic="t")) == [NOW, NOW]


def copy_position(records: pa.Table):
    return {"times": records.append_column("position", records["_offset"])}


def test_an_arrow_function_sees_it_and_can_copy_other_metadata():
    sink = Append("times", columns="at timestamp, position bigint")
    spec = pipeline(Json(COLUMNS), sink, transform=f"{__name__}:copy_position")
    assert testing.check(spec, [{}, {}], txn_time=NOW)["times"] == [{"at": NOW, "position": n} for n in (0, 1)]


def test_the_advice_for_a_column_with_its_name_gives_the_time():
    with pytest.raises(SpecError, match=r"For the metadata, write: name type from _txn_time\. To read a field"):
        Json("_txn_time timestamp")


@pytest.mark.parametrize(
    "name", sorted({*HIDDEN, "_txn_time", "_deleted", "_txid"} - {"_key", "_headers", "_timestamp"})
)
def test_other_metadata_is_refused_and_quotes_read_the_field(name):
    with pytest.raises(SpecError, match=re.escape(f'or quote the name to read a field: from \\"{name}\\"')):
        Json(f"n int from {name}")
    with pytest.raises(SpecError, match="quote the name"):
        Debezium("id int", envelope=f"n int from other or {name}.inner")
    value = Json(f"n int from {FieldPath((name,))}")
    assert testing.run(pipeline(value, Append("t", columns="n int")), [{name: 7}])["t"] == [{"n": 7}]


def test_a_format_in_the_ledger_can_still_name_such_a_field_without_quotes():
    current = Json('n int from "_offset", m int from "_txn_time"')
    stored = to_json(current)
    stored["fields"]["columns"] = current.columns.replace('"', "")
    assert from_json(stored, current).fields == current.fields


@pytest.mark.parametrize(
    ("declare", "problem"),
    [
        (lambda: Json("day date from _txn_time"), "Declare it as timestamp from _txn_time"),
        (lambda: Json("at timestamp from at or _txn_time"), '"or" takes only fields of the message'),
        (lambda: Debezium("id int", envelope=AT), "Declare it in columns"),
        (lambda: pipeline(Json("id int"), key=Json(AT)), "must come from the key"),
        (lambda: pipeline(Json("id int"), key=AT), "cannot have a from clause"),
        (lambda: Append("t", columns=AT), "from is allowed only in source columns"),
    ],
)
def test_where_it_cannot_be_declared(declare, problem):
    with pytest.raises(SpecError, match=problem):
        declare()


@pytest.mark.parametrize("fields", [{"event_time": "at"}, {"close": Periods("at", every="day", lateness=timedelta(0))}])
def test_it_cannot_date_records(fields):
    with pytest.raises(SpecError, match=r"has the transaction's time.*`timestamp not null from _timestamp`"):
        pipeline(Json(COLUMNS), **fields)
    assert times(pipeline(Json("at timestamp not null from _timestamp"), **fields), {}) == [testing.TIME]
