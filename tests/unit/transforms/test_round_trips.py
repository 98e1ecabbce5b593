"""What comes back from pandas is converted to the declared type without loss, whatever else is in the batch."""

from datetime import UTC, datetime
from decimal import Decimal

import pandas as pd
import pyarrow as pa
import pytest

from ratchet import Append, Json, Pipeline, Topic
from ratchet.errors import TransformError
from ratchet.testing import run


def unchanged(table: pa.Table):
    return {"out": pa.Table.from_pandas(table.to_pandas())}


def parsed(table: pa.Table):
    frame = table.to_pandas()
    return {"out": pa.Table.from_pandas(frame.assign(a=pd.to_datetime(frame.a, utc=True, format="ISO8601")))}


def halved(table: pa.Table):
    frame = table.to_pandas()
    return {"out": pa.Table.from_pandas(frame.assign(a=frame.a / 2))}


def complete(table: pa.Table):
    return {"out": pa.Table.from_pandas(table.to_pandas().dropna())}


def inverted(table: pa.Table):
    return {"out": table.set_column(0, "a", pa.array([60 // a for a in table["a"].to_pylist()]))}


def loaded(transform, kind, values, declared=None, **options):
    source, sinks = Topic("t", value=Json(f"a {kind}")), [Append("out", columns=f"a {declared or kind}")]
    spec = Pipeline(name="p", source=source, transform=f"{__name__}:{transform.__name__}", sinks=sinks, **options)
    return [row["a"] for row in run(spec, [{"a": value} for value in values])["out"]]


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        ("decimal(9,2)", [Decimal("12.50")]),
        ("decimal(38,18)", [Decimal("0.000000000000000001"), None, Decimal("12345678901234567890")]),
        ("bigint", [2**53 - 1, None, -7]),
        ("smallint", [None, 7]),
        ("boolean", [True, None]),
        ("float", [1.5, None]),
        ("struct<x: bigint, y: decimal(9,2)>", [{"x": 1, "y": Decimal("1.50")}, {"x": None, "y": None}, None]),
        ("array<string>", [[], []]),
        ("array<int>", [[1, None], [], None]),
        ("array<struct<x: int>>", [[], [{"x": None}], [{"x": 1}]]),
        ("timestamp", [datetime(2026, 3, 1, 1, 2, 3, 456789, UTC), None]),
        ("string", [None]),
    ],
)
def test_round_trip_changes_no_value(kind, values):
    assert loaded(unchanged, kind, values) == values


def test_parsed_time_loads_if_it_is_exact():
    time = datetime(2026, 3, 1, 9, 0, 0, 1, UTC)
    assert loaded(parsed, "string", ["2026-03-01T10:00:00.000001+01:00", None], "timestamp") == [time, None]
    with pytest.raises(TransformError, match="column 'a'.*declares timestamp.*round it to microseconds"):
        loaded(parsed, "string", ["2026-03-01T10:00:00.000000001Z"], "timestamp")


@pytest.mark.parametrize(
    ("transform", "kind", "values", "declared", "remedy"),
    [
        (unchanged, "bigint", [2**53 + 1, None], None, "has lost digits"),
        (unchanged, "struct<x: bigint>", [{"x": 2**53 + 1}, {"x": None}], None, "has lost digits"),
        (unchanged, "bigint", [2**31, None], "int", "out of range"),
        (unchanged, "decimal(9,3)", [Decimal("1.005")], "decimal(9,2)", "more decimal places"),
        (unchanged, "decimal(9,2)", [Decimal("123.00")], "decimal(4,2)", "out of range"),
        (halved, "int", [4, 5], None, "has a fraction"),
    ],
)
def test_value_that_would_change_fails(transform, kind, values, declared, remedy):
    with pytest.raises(TransformError, match=f"sink 'out': column 'a': .*{remedy}"):
        loaded(transform, kind, values, declared)


@pytest.mark.parametrize("values", [[1, 2, None], [None, 1, 2], [None] * 40 + [1]])
def test_dropna_is_refused_in_any_batch_that_it_would_harm(values):
    with pytest.raises(TransformError, match="drops every record without a Kafka key or headers"):
        loaded(complete, "int", values)


@pytest.mark.parametrize("private", [False, True])
def test_error_names_the_first_record_that_causes_it(private):
    with pytest.raises(TransformError, match=r"p: record t-0 offset 5: .*inverted raised ZeroDivisionError"):
        loaded(inverted, "int", [1, 2, 3, 4, 5, 0, 6, 0], private=private)
