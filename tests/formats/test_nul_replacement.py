"""With `nul_replacement`, every format loads text with U+0000."""

import pytest
from msgspec import msgpack

from ratchet import Debezium, Json, MessagePack, Text, Topic
from ratchet.errors import SpecError
from ratchet.testing import Record
from ratchet.values.remedies import remedy_for

from .connect_records import change
from .test_connect_types import read
from .test_local_times import column, text_formats

REPLACED = text_formats("string", nul_replacement="\ufffd")
REMOVED = text_formats("string", nul_replacement="")


@pytest.mark.parametrize("name", REPLACED)
def test_strings(name):
    for formats, expected in ((REPLACED, "\ufffda\ufffd"), (REMOVED, "a")):
        value, encode = formats[name]
        assert column(value, [*map(encode, ["\0a\0", "b\\u0000"])]) == [expected, "b\\u0000"]


@pytest.mark.parametrize(
    ("format_", "encode"), [(Json, dict), (MessagePack, msgpack.encode), (Debezium, change)], ids=lambda _: ""
)
@pytest.mark.parametrize(
    ("kind", "sent", "expected"),
    [
        ("json", {"k\0": ["\0", "\\\0", "\\u0000"]}, r'{"k\"": ["\"", "\\\"", "\\u0000"]}'),
        ("array<struct<s: string>>", [{"s": "\0"}], [{"s": '"'}]),
        ("map<string, string>", {"k\0": "\0"}, [('k"', '"')]),
        ("map<string, int>", {'"': 1, "\0": 2}, [('"', 2)]),
    ],
)
def test_nested_values_and_names(format_, encode, kind, sent, expected):
    assert column(format_(f"v {kind}", nul_replacement='"'), [encode({"v": sent})]) == [expected]


def test_document_and_header_names():
    assert column(Json("a int", document="v", nul_replacement=""), [{"b": "x\0"}]) == ['{"b": "x"}']
    headers = Json("v map<string, string> from _headers", nul_replacement="")
    assert column(headers, [Record({}, headers={"a\0": "b\0"})]) == [[("a", "b")]]


def test_remedy_for_a_plain_key():
    record = Record({}, "a\0")
    reason = read(Topic("t", key="v string", value=Json("x int", nul_replacement="")), record)
    assert "the key's format, which is Text(…)" in remedy_for(reason)
    assert read(Topic("t", key=Text("v string", nul_replacement="?"), value=Json("x int")), record) == "a?"


def test_remedy_in_a_private_pipeline():
    reason = read(Topic("t", value=Json("v string")), {"v": "a\0"}, private=True)
    assert "U+0000" not in reason and "nul_replacement" in remedy_for(reason)


@pytest.mark.parametrize("text", ["\0", "\ud800", "much too long"])
def test_invalid_replacement(text):
    with pytest.raises(SpecError, match="nul_replacement"):
        Json("v string", nul_replacement=text)
