"""Filtering the keys of wide JSON objects changes no row and no error."""

import json
import random

import pyarrow as pa
import pytest

from ratchet.formats.json import wide
from ratchet.formats.json.decoder import JsonDecoder
from ratchet.spec.columns import parse_columns

COLUMNS = "a int, b string, x decimal(9,2) from o.x, y string from o.y, whole json from p, z int from p.z"
VALUES = [
    b' {"o":{"u":[{"x":1}],"y":5.10,"x":"1.50"},"u":1,"b":{"q": 1e2},"a":1} ',
    b'{"a":"wrong","\\u0061":2,"p":{"k":[1],"z":3},"o":null}',
    b'{"o":[{"x":1}]}',
    b'{"o":7}',
    b'{"a":1.5}',
    b'{"u":01}',
    b'{"u":"\\ud800"}',
    b'{"\xff":1}',
    b'{"a":1',
    b'{"a":1},{"a":2}',
    b"{}",
    b"[]",
    b"7",
    b"",
]


def decode(columns, rows, values):
    decoded = JsonDecoder(parse_columns(columns), rows).decode(pa.array(values, pa.binary()))
    return decoded.columns.to_pylist(), decoded.errors.to_pylist(), decoded.found


@pytest.mark.parametrize("rows", ["object", "array"])
def test_results_are_the_same_with_and_without_the_filter(monkeypatch, rows):
    values = VALUES if rows == "object" else [b"[%s,%s]" % (value, VALUES[0]) for value in VALUES]
    batches = [values, values[:2], *([value] for value in values)]
    expected = [decode(COLUMNS, rows, batch) for batch in batches]
    assert expected[1][1] == [None, None]
    monkeypatch.setattr(wide, "WIDE", 2)
    assert [decode(COLUMNS, rows, batch) for batch in batches] == expected


def test_only_declared_keys_stay_in_their_declared_order(monkeypatch):
    monkeypatch.setattr(wide, "WIDE", 2)
    keys = wide.KeyFilter([("a",), ("o", "x"), ("o", "y"), ("p",), ("p", "z")])
    filtered = keys(b'[{"p":{"k":1.10},"u":1,"o":{"y":2,"u":3,"x":1},"a":0},5]')
    assert filtered == b'[{"a":0,"o":{"x":1,"y":2},"p":{"k":1.10}},5]'


def test_a_wide_nested_object_is_read_in_any_order():
    row = {f"c{number}": number for number in range(wide.WIDE)}
    members = [*row.items(), *((f"other_{name}", "x") for name in row)]
    random.Random(1).shuffle(members)
    columns = ", ".join(f"{name} int from after.{name}" for name in row)
    assert decode(columns, "object", [json.dumps({"after": dict(members)}).encode()])[0] == [row]
