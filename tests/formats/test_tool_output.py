"""CSV and JSON as common tools write them give the clean result, or a reason that names the cause."""

from datetime import UTC, datetime

import pytest

from ratchet import Append, Csv, Json, Pipeline, Topic
from ratchet.testing import run

FILE = Csv("id bigint, b string", rows="lines", header=True)
LINE, OBJECT = Csv(FILE.columns), Json(FILE.columns)
CLEAN = {"csv": "1,x", "json": '{"id":1,"b":"x"}'}


def load(value, *records, columns=None):
    sink = Append("o", columns=columns or value.columns)
    result = run(Pipeline(name="p", source=Topic("t", value=value), sinks=[sink]), records)
    return [tuple(row.values()) for row in result["o"]], result.dead_letters


@pytest.mark.parametrize(
    ("declared", "value"),
    [
        (FILE, "\ufeffid,b\r\n1,x\r\n"),
        (FILE, "id,b\n1,x\n\n"),
        (FILE, "\r\nid,b\r\n\r\n1,x"),
        (FILE, "id,b\r\r\n1,x\r\r\n"),
        (FILE, "ID,B\n1,x\n"),
        (FILE, '"B", id \nx,1'),
        (FILE, "ID,id,b\n2,1,x"),
        (FILE, "id,b,,\n1,x,,"),
        (Csv(FILE.columns, rows="lines", header=True, unwrap="title"), "Orders\r\n\r\nid,b\r\n1,x"),
        (LINE, "1,x\r"),
        (LINE, "\ufeff1,x\r\n"),
        (OBJECT, '\ufeff{"id":1,\r\n"b":"x"}\r\n\r\n'),
    ],
)
def test_the_clean_result(declared, value):
    assert load(declared, value, value) == ([(1, "x")] * 2, {})


@pytest.mark.parametrize(
    ("declared", "value", "cause"),
    [
        (FILE, "id;b\n2;y\n", 'separator=";"'),
        (FILE, '"id"\t"b"\n2\t"y"\n', r'separator="\t"'),
        (FILE, "3,z\n", "wanted a header with a declared name"),
        (FILE, "Orders,\nid,b\n1,x", "title row"),
        (FILE, "sep=;\nid;b\n1;x", "title row"),
        (FILE, "ID,Id,b\n1,2,x", 'several names like "id"'),
        (FILE, "id,b\n1,x".encode("utf-16"), "UTF-16"),
        (LINE, "1;x", 'separator=";"'),
        (LINE, "ID,b", "looks like a header"),
        (OBJECT, '{"id":"9007199254740993"}', "quoted_numbers=True"),
    ],
)
def test_the_reason_names_the_cause(declared, value, cause):
    clean = "id,b\n1,x" if declared is FILE else CLEAN[declared.kind]
    for records in ([value, clean, clean], [value, value, clean]):
        rows, letters = load(declared, *records)
        assert rows == [(1, "x")] * records.count(clean) and cause in letters[0]


def test_booleans_of_postgresql_python_and_excel():
    rows, letters = load(Csv("b boolean"), "t", "True", "TRUE", "f", "False", "FALSE", "maybe")
    assert rows == [(True,)] * 3 + [(False,)] * 3 and list(letters) == [6]


def test_a_quoted_timestamp_names_the_option():
    assert "quoted_numbers=True" in load(Json("t timestamp(millis)"), {"t": "1714557600000"})[1][0]


def test_quoted_numbers_are_exact_at_any_depth():
    declared = Json("id bigint, t timestamp(millis), a array<double>, s string", quoted_numbers=True)
    record = {"id": "9007199254740993", "t": "1714557600000", "a": ["1.5", 2], "s": "07"}
    rows, letters = load(declared, record, {"id": "1.5"}, {"id": ""})
    assert rows == [(9007199254740993, datetime(2024, 5, 1, 10, tzinfo=UTC), [1.5, 2], "07")] and list(letters) == [
        1,
        2,
    ]


@pytest.mark.parametrize(("unit", "factor"), [("seconds", 1), ("millis", 10**3), ("micros", 10**6), ("nanos", 10**9)])
def test_only_the_source_declares_a_timestamps_unit(unit, factor):
    record = {"t": 1714557600 * factor}
    assert f"timestamp({unit})" in load(Json("t timestamp"), record)[1][0]
    source = Json(f"t timestamp({unit}), a array<timestamp({unit})>")
    rows, _ = load(source, record, columns="t timestamp, a array<timestamp>")
    assert rows == [(datetime(2024, 5, 1, 10, tzinfo=UTC), None)]
