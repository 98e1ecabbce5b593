"""The framing of a value does not depend on the other values of its batch."""

from random import Random

import pyarrow as pa
import pytest

from ratchet.formats.envelope import HEADERS
from ratchet.formats.protobuf.framing import FramedMessage, MessageFraming
from ratchet.formats.registry.framing import Framed, Framing

PREFIXES = [
    b"",
    b"\0",
    b"\0\0\0",
    b"\x07abcd",
    b"\0\xff\0\0\0",
    b"\x03\n\x01M",
    *[b"\0\0\0\0\x01", b"\0\0\0\0\x02"] * 5,
]
INDEXES = [
    b"",
    b"\0",
    b"\0",
    b"\x02\x02",
    b"\x02\x04",
    b"\x02\x80\x01",
    b"\x04\x02\x06",
    b"\x01",
    b"\x80\0",
    b"\x02\xff",
]
SENT_HEADERS = [
    ("traceparent", b"x"),
    ("__value_schema_id", b"\0\0\0\0\x03"),
    ("__value_schema_id", b"\0\0\0\0\x03\x02\x02"),
    ("__value_schema_id", None),
    ("apicurio.value.contentId", bytes(7) + b"\x04"),
    ("apicurio.value.globalId", None),
    ("apicurio.value.encoding", b"JSON"),
    ("apicurio.protobuf.type", b"M"),
]


def framings(framing, values, headers) -> list:
    pairs = [(row, each) for each, rows in framing.groups(values, headers) for row in rows]
    assert sorted(row for row, _ in pairs) == list(range(len(values)))
    return [str(each) if isinstance(each, Exception) else each for _, each in sorted(pairs, key=lambda pair: pair[0])]


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize("framing", [Framing("value", "BINARY"), MessageFraming("value")], ids=["avro", "protobuf"])
def test_a_batch_is_framed_like_its_single_values(framing):
    random = Random(1)
    values = pa.array(
        random.choice(PREFIXES) + random.choice(INDEXES) + random.randbytes(random.randrange(3)) for _ in range(600)
    ).slice(7)
    headers = pa.array(
        [random.choices(SENT_HEADERS, k=random.choice((0, 0, 1, 3))) or None for _ in range(600)], HEADERS
    ).slice(7)
    singly = [framings(framing, values.slice(i, 1), headers.slice(i, 1))[0] for i in range(len(values))]
    assert framings(framing, values, headers) == singly
    assert {type(each) for each in singly} - {Framed, FramedMessage} == {str}


def test_the_last_header_counts_even_if_it_is_null():
    valid, null = SENT_HEADERS[1], SENT_HEADERS[3]
    headers = pa.array([[null, valid], [valid, null], None], HEADERS)
    assert framings(Framing("value", "BINARY"), pa.array([b"\0\0\0\0\x01"] * 3), headers) == [
        Framed(3, 0, b""),
        "the value: its header __value_schema_id has 0 bytes that are no id of a schema",
        Framed(1, 5),
    ]
