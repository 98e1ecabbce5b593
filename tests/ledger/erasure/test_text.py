"""An erasure lists the records that contain the value in another spelling."""

import csv
import gzip
import json
from base64 import b64encode
from io import StringIO
from urllib.parse import urlencode

import pytest

from ratchet import Json, Topic
from ratchet.operate.deletion.record_conditions import Conditions
from ratchet.operate.deletion.record_text import assignments, mentions
from ratchet.testing import Record
from ratchet.testing.records import batch_of

from .sandbox import BOB, FIELDS, spec_of

ZOE = "zoë@example.com"


def dumps(value):
    return json.dumps({"cc": value}).encode()


def csv_line(value):
    csv.writer(buffer := StringIO()).writerow([1, value])
    return buffer.getvalue().encode()


SPELLINGS = {
    "escaped": (dumps, ()),
    "escaped slash": (lambda value: dumps(value).replace(b"/", rb"\/").replace(b"00eb", b"00EB"), ()),
    "nested string": (lambda value: dumps(dumps(value).decode()), ()),
    "csv": (csv_line, ()),
    "url": (lambda value: urlencode({"cc": value}).replace("+", "%20").encode(), ()),
    "declared gzip": (lambda value: gzip.compress(dumps(value)), "gzip"),
    "undeclared gzip": (lambda value: gzip.compress(dumps(value)), ()),
    "truncated gzip": (lambda value: gzip.compress(dumps(value))[:-8], "gzip"),
    "declared base64": (lambda value: b64encode(csv_line(value)), "base64"),
    "base64 field": (lambda value: dumps(b64encode(gzip.compress(dumps(value))).decode()), ()),
    "lines": (lambda value: gzip.compress(b"{}\n" + dumps(value)), ["gzip", "lines"]),
}


@pytest.mark.parametrize("spelling", SPELLINGS)
@pytest.mark.parametrize("value", [ZOE, 'a/b "c" \\ 😀'])
def test_value_is_found_in_any_spelling(spelling, value):
    encode, steps = SPELLINGS[spelling]
    records = batch_of([Record(encode(BOB)), Record(encode(value)), Record(None), Record(b"\x1f\x8b\x08junk")])
    source = Topic("t", value=Json(FIELDS, unwrap=steps))
    assert mentions(records, Conditions({"customer": value}), source).tolist() == [False, True, False, False]


def test_keys_and_headers_are_searched():
    records = [Record({}, headers={"a": "b"}), Record({}, key=dumps(ZOE)), Record({}, headers={"a": "b", "to": ZOE})]
    assert mentions(batch_of(records)[1:], Conditions({"customer": ZOE}), None).tolist() == [True, True]
    assert mentions(batch_of(records), Conditions({"customer": ZOE}), None).tolist() == [False, True, True]


def test_short_value_counts_only_after_its_name():
    records = batch_of([Record(each) for each in (b'{"id": 17, "a', b'{"id":"17', b'{"id": 170', b'{"paid": 17')])
    assert not mentions(records, Conditions({"id": "17"}), None).any()
    assert assignments(records, Conditions({"user.id": "17"}), None).tolist() == [True, True, False, False]


@pytest.mark.slow
def test_erasure_lists_a_compressed_and_escaped_copy(open_box):
    box = open_box(spec_of(value=Json(FIELDS, unwrap="gzip")))
    values = {"customer": ZOE}, {"customer": BOB, "cc": ZOE}, {"customer": BOB}
    box.commit([Record(gzip.compress(json.dumps(each).encode()), key=n) for n, each in enumerate(values)])
    result = box.erase_records(customer=ZOE)
    (copy,) = (each for each in result.copies if "raw bytes" in each.location)
    assert result.rows == {1: 1} and copy.removal.endswith(": _txid=1 _topic=shop _partition=0 _offset=1")


@pytest.mark.slow
def test_erasure_says_that_a_longer_value_may_be_another_customer(open_box):
    box = open_box(spec_of())
    box.commit([Record({"customer": each}, key=n) for n, each in enumerate(("cust-1", "cust-12"))])
    result = box.erase_records(customer="cust-1")
    (copy,) = (each for each in result.copies if "raw bytes" in each.location)
    assert result.rows == {1: 1} and copy.removal.startswith("They may be someone else's. Check them")
