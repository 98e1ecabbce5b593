"""Following the warnings of `status` corrects timestamps that were loaded in the wrong zone or unit."""

import re
from datetime import UTC, datetime

import pytest

from ratchet import Append, Json, Pipeline, Topic
from ratchet.operate.dates import parse_period
from ratchet.operate.snapshot.status import status
from ratchet.operate.snapshot.words import format_status
from ratchet.protocol.time_ranges import Overlap
from ratchet.testing import Record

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
    return re.findall("WARNING: column at .*", "\n".join(format_status(status(box._ledger, "sales"))))


def backfill(box, day):
    scan(box)
    runner = box.runner(day)
    runner.submit(runner.plan_period(parse_period(day, day, box.spec.timezone), None, load=True), "a test")
    assert box.complete(runner)[0]


def test_zone_that_is_declared_later(load):
    box = load(declare(), [{"at": "2026-03-02 01:30:00"}])
    assert (overlap(box, "2026-03-01"), overlap(box, "2026-03-02")) == (Overlap((1,)), Overlap())
    (warning,) = warnings(box)
    box.deploy(declare(timezone=re.search('timezone="(.*?)"', warning)[1]))
    backfill(box, "2026-03-02")
    assert box.query("select at from sales") == [{"at": PAID}]
    assert overlap(box, "2026-03-02") == Overlap((1,)) and warnings(box) == box.verify() == []


def test_explicit_utc_ends_the_warning_and_makes_nothing_stale(load):
    box = load(declare(), [{"at": "2026-03-02 06:30:00"}])
    code = box.spec.code_hash
    box.deploy(declare(timezone="UTC"))
    box.commit([{"at": "2026-03-02 06:30:00"}])
    assert (warnings(box), box.spec.code_hash, overlap(box, "2026-03-02")) == ([], code, Overlap((1, 2)))


def test_unit_that_is_corrected_later(load):
    box = load(declare("timestamp(millis)"), [Record({"at": int(PAID.timestamp())}, timestamp=PAID)])
    (warning,) = warnings(box)
    box.deploy(declare(re.search(r"Declare (\S+)", warning)[1]))
    backfill(box, "2026-03-02")
    assert box.query("select at from sales") == [{"at": PAID}] and warnings(box) == []
