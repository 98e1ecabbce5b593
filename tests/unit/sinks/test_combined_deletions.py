"""A vote lists the versions of exactly those keys that have both a deletion and a row."""

import struct
from decimal import Decimal

import pyarrow as pa
import pytest

from ratchet.sinks.combined_deletions import decode, encode

OTHER_NAN = struct.unpack("<d", struct.pack("<Q", 0xFFF8000000000001))[0]


@pytest.mark.parametrize(
    "keys",
    [
        ["a", "a", "b", "c", "c"],
        [None, None, 1, 2, 2],
        [0.0, -0.0, 1.0, 2.0, 2.0],
        [float("nan"), OTHER_NAN, 1.0, None, None],
        [Decimal(each) for each in ("1.0", "1.00", "2", "3", "3")],
    ],
    ids=["text", "null", "zero", "nan", "decimal"],
)
def test_equal_keys_are_listed_together(keys):
    positions = {"_partition": [7, 2, 0, 0, 0], "_offset": [2**40, 5, 6, 7, 8]}
    rows = pa.table({"key": keys, **positions, "_deleted": [True, False, False, True, True]})
    assert [[row[1:] for row in key] for key in decode(encode(rows, ["key"]))] == [[[7, 2**40, 1], [2, 5, 0]]]
    assert encode(rows.slice(1), ["key"]) == encode(rows.slice(1, 2), ["key"]) == []
