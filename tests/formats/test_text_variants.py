"""Lower-case timestamps and padded CSV, in the vectorized and the exact readers."""

import json
from datetime import UTC, datetime

import pyarrow as pa
import pytest

from ratchet import Csv, Json, KafkaConnect
from ratchet.formats.json.decoder import JsonDecoder
from ratchet.formats.json.program import Program
from ratchet.formats.port import Use

AT = datetime(2024, 5, 1, 10, 15, tzinfo=UTC)


def decode(declared, *values):
    result = declared.decoder(Use()).decode(pa.array(values, pa.binary()))
    return [tuple(row.values()) for row in result.columns.to_pylist()], result.errors.drop_null().to_pylist()


@pytest.mark.parametrize(
    "text", ["2024-05-01t10:15:00z", "2024-05-01t10:15:00Z", "2024-05-01T10:15z", "2024-05-01t12:15:00.000+02:00"]
)
def test_lower_case_timestamps_are_read(text):
    value, columns = json.dumps({"at": text}).encode(), Json("at timestamp").written
    scan = Program(columns, "object", False, 10).scan(pa.array([value]))
    assert not scan.doubtful and scan.vectors[0].array.to_pylist() == [AT]
    assert JsonDecoder(columns).read(value).rows == [[AT.timestamp() * 10**6]]
    assert decode(KafkaConnect("at timestamp"), value) == ([(AT,)], [])
    assert decode(Csv("at timestamp"), text, "2024-05-01T10:15:00Z") == ([(AT,), (AT,)], [])


@pytest.mark.parametrize(
    ("declared", "value", "rows"),
    [
        (Csv("a int, b string", rows="lines"), "1,x\n  \n2, y\r\n\t ", [(1, "x"), (2, " y")]),
        (Csv("a int, b string", rows="lines", header=True), " \nb,a\nx,1\n \n", [(1, "x")]),
        (Csv("a int, b string"), "1,x\n ", [(1, "x")]),
        (Csv("b string", rows="lines"), "x\n \n", [("x",), (" ",)]),
        (Csv("a int, b int", rows="lines", separator="\t"), "\t1\n \n\t\n", [(None, 1)]),
    ],
)
def test_a_line_of_spaces_is_skipped_unless_it_is_a_row(declared, value, rows):
    assert decode(declared, value) == (rows, [])


@pytest.mark.parametrize(
    ("value", "cause"),
    [
        ("  ", "found only spaces"),
        ("1, 2", "spaces are part of a field"),
        ("1 ,2", "spaces are part of a field"),
        ("1, ", "spaces are part of a field"),
        ('1, "2"', "a space before an opening quote"),
    ],
)
def test_spaces_are_named_as_the_cause(value, cause):
    rows, (padded, invalid) = decode(Csv("a int, b int"), value, "3,4", "1, x")
    assert rows == [(3, 4)] and cause in padded and "space" not in invalid
