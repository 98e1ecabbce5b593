"""Following the advice about a wrong epoch unit or a base64 decimal gives the value that was meant."""

import re
from datetime import UTC, datetime
from decimal import Decimal
from itertools import permutations

import pytest

from ratchet import Append, Csv, Debezium, Json, KafkaConnect, Pipeline, Topic
from ratchet.formats.envelope import Envelope
from ratchet.testing import Record
from ratchet.testing.records import batch_of
from ratchet.values.drift import Drift, combine
from ratchet.values.remedies import remedy_for
from ratchet.values.time_advice import with_time_advice

from .connect_records import change, struct, temporal
from .test_connect_types import read
from .test_drafts import init as init

AT, SECONDS = datetime(2026, 3, 2, 1, 30, tzinfo=UTC), 1772415000
UNITS = {"seconds": 1, "millis": 10**3, "micros": 10**6, "nanos": 10**9}


def opened(value, sent, published=AT, **options):
    return Envelope(Topic("t", value=value, **options)).open(batch_of([Record(sent, timestamp=published)]))


def advice(result):
    remedies = map(remedy_for, result.dead["error"].to_pylist())
    return [*remedies, *(result.drift.describe_suspect_times() if result.drift else ())]


@pytest.mark.parametrize(
    ("format_", "encode"), [(Json, lambda n: {"v": n}), (Csv, str), (Debezium, lambda n: change({"v": n}))]
)
def test_wrong_unit(format_, encode):
    for declared, actual in permutations(UNITS, 2):
        sent = encode(SECONDS * UNITS[actual])
        (message,) = advice(opened(format_(f"v timestamp({declared})"), sent))
        result = opened(format_("v " + re.search(r"Declare (timestamp\(\w+\))", message)[1]), sent)
        assert (result.rows["v"].to_pylist(), advice(result)) == ([AT], [])


def test_wrong_unit_in_nested_and_local_values():
    drift = opened(Json("v array<struct<at: timestamp(millis)>>"), {"v": [{"at": None}, {"at": SECONDS}]}).drift
    assert [(each.column, each.unit) for each in drift.suspect_times] == [("v.at", "seconds")]
    assert combine([drift, Drift.from_json(drift.to_json())])[0].suspect_times == drift.suspect_times
    for unit in ("millis", "seconds"):
        topic = Topic("t", value=Json(f"id int, v array<struct<at: timestamp({unit})>>"))
        (advised,) = with_time_advice(Pipeline(name="p", source=topic, sinks=[Append("t", columns="id int")]), [drift])
        assert advised.suspect_times[0].is_corrected == (unit == "seconds")
    local = Debezium("v timestamp(micros)", timezone="Asia/Tokyo")
    assert "timestamp(seconds)" in advice(opened(local, change({"v": SECONDS})))[0]


def test_real_times_in_1970_are_not_reported():
    value = Json("v timestamp(millis)")
    for millis in (None, 0, 1, -SECONDS, 21 * 86_400_000, 100 * 86_400_000 + 5):
        assert advice(opened(value, {"v": millis})) == []
    assert advice(opened(value, {"v": 5}, datetime(1970, 1, 1, tzinfo=UTC))) == []
    assert advice(opened(value, {"v": SECONDS}, ignored_fields=["v"])) == []


def test_base64_decimal():
    reason = read(Topic("t", value=Json("v decimal(9,2)")), {"v": "B88="})
    assert reason == 'column v: found "B88=", wanted decimal(9,2)' and "KafkaConnect(…)" in remedy_for(reason)
    assert read(Topic("t", value=KafkaConnect("v decimal(9,2)")), {"v": "B88="}) == Decimal("19.99")
    for other in ("n/a", "1,50"):
        assert remedy_for(read(Topic("t", value=Json("v decimal(9,2)")), {"v": other})) is None


@pytest.mark.parametrize("sent", ["123456789012", 1.234])
def test_decimal_with_too_many_digits(sent):
    assert "Raise its precision" in remedy_for(read(Topic("t", value=Json("v decimal(9,2)")), {"v": sent}))
    assert read(Topic("t", value=Json("v decimal(15,3)")), {"v": sent}) == Decimal(str(sent))


def test_init_notes_base64_decimals_and_local_times(init):
    rows = [
        {"price": p, "code": "ABCD", "at": "2026-03-02 01:30", "utc": "2026-03-02 01:30Z"} for p in ("B88=", "AYag")
    ]
    output = " ".join(init(rows).output.split())
    assert "base64 decimals: price. " in output and "timestamps without a zone: at. " in output
    output = " ".join(init(rows, "--columns", "at timestamp, utc timestamp").output.split())
    assert 'read as UTC: at. If they are local times, set value=Json(…, timezone="…").' in output
    schema = struct(at=temporal("Timestamp"), utc=temporal("ZonedTimestamp", "string"))
    output = init([{"schema": schema, "payload": {"at": SECONDS * 1000, "utc": "2026-03-02T01:30Z"}}]).output
    assert "read as UTC: at. " in " ".join(output.split())
