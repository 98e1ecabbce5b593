"""Following the warnings of `status` corrects timestamps that were loaded in the wrong zone or unit."""

import json
import re
from datetime import UTC, datetime
from unittest.mock import patch

import pytest

from ratchet import Append, Json, Pipeline, Text, Topic, Upsert
from ratchet.operate.dates import parse_period
from ratchet.protocol.times.time_ranges import Overlap
from ratchet.testing import Record
from tests.ledger.running import here

from .test_event_time import load as load
from .test_event_time import overlap, scan

pytestmark = pytest.mark.slow
PAID = datetime(2026, 3, 2, 6, 30, tzinfo=UTC)


def declare(kind="timestamp", **options):
    return Pipeline(
        name="sales",
        source=Topic("t", value=Json(f"at {kind} not null", **options)),
        sinks=[Append("sales", columns="at timestamp")],
        timezone="America/New_York",
        event_time="at",
        keep_records="forever",
    )


def warnings(box):
    with patch("ratchet.spec.loading.load_pipeline", return_value=box.spec):
        code, output, _ = here(["status", "sales", "--json"], {"RATCHET_LEDGER_URL": box.url, "RATCHET_KAFKA": ""})
    assert code == 0
    return re.findall("WARNING: column at .*", "\n".join(json.loads(output)[0]["said"]))


def backfill(box, day):
    scan(box)
    runner = box.runner(day)
    runner.submit(runner.plan_period(parse_period(day, day, box.spec.timezone), None, load=True), "a test")
    assert box.complete(runner)[0]


def test_zone_that_is_declared_later(load):
    box = load(declare(), [{"at": "2026-03-02 01:30:00"}])
    assert (overlap(box, "2026-03-01"), overlap(box, "2026-03-02")) == (Overlap((1,)), Overlap())
    (warning,) = warnings(box)
    box.deploy(declare(timezone=re.search(r'value=Json\(…, timezone="(.*?)"', warning)[1]))
    (warning,) = warnings(box)
    assert "only the replay" in warning and "timezone=" not in warning
    backfill(box, "2026-03-02")
    assert box.query("select at from sales") == [{"at": PAID}]
    assert overlap(box, "2026-03-02") == Overlap((1,)) and warnings(box) == box.verify() == []


def test_explicit_utc_ends_the_warning_and_makes_nothing_stale(load):
    box = load(declare(), [{"at": "2026-03-02 06:30:00"}])
    code = box.spec.code_hash
    box.deploy(declare(timezone="UTC"))
    assert warnings(box) == []
    box.commit([{"at": "2026-03-02 06:30:00"}])
    assert (warnings(box), box.spec.code_hash, overlap(box, "2026-03-02")) == ([], code, Overlap((1, 2)))


def test_unit_that_is_corrected_later(load):
    box = load(declare("timestamp(millis)"), [Record({"at": int(PAID.timestamp())}, timestamp=PAID)])
    (warning,) = warnings(box)
    box.deploy(declare(re.search(r"Declare (\S+)", warning)[1]))
    (warning,) = warnings(box)
    assert "only the replay" in warning and "Declare" not in warning
    backfill(box, "2026-03-02")
    assert box.query("select at from sales") == [{"at": PAID}] and warnings(box) == []


def test_zone_of_a_plain_key(load):
    def keyed(key):
        source, sinks = Topic("t", key=key, value=Json("v int")), [Upsert("sales", key="at timestamp", columns="v int")]
        return declare().model_copy(update={"source": source, "sinks": tuple(sinks)})

    box = load(keyed("at timestamp"), [Record({"v": 1}, "2026-03-02 01:30:00")])
    (warning,) = warnings(box)
    columns, zone = re.search(r'key=Text\("(.*?)", timezone="(.*?)"\)', warning).groups()
    box.deploy(keyed(Text(columns, timezone=zone)))
    backfill(box, "2026-03-02")
    assert box.query("select at, v from sales") == [{"at": PAID, "v": 1}] and warnings(box) == box.verify() == []
