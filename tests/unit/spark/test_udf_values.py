"""What a UDF returns gets its declared type without loss, as a value, a pandas column and an Arrow column."""

from collections import namedtuple
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import StrEnum
from uuid import UUID

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from pyspark.sql import Row
from pyspark.sql import types as T

from ratchet.spark.udfs.columns import arrow_converter, pandas_converter
from ratchet.transforms.conversion import ConversionError, converter

INT, LONG, DOUBLE, FLOAT, TEXT = T.IntegerType(), T.LongType(), T.DoubleType(), T.FloatType(), T.StringType()
MONEY, FLAG, DATE, TIME = T.DecimalType(12, 2), T.BooleanType(), T.DateType(), T.TimestampType()
POINT = T.StructType().add("x", DOUBLE).add("y", INT)
BIG, NOON, BERLIN = 1234567890123456789, datetime(2026, 3, 2, 12), timezone(timedelta(hours=1))
Color = StrEnum("Color", ["red"])


@dataclass
class Point:
    x: int
    y: int


SCALARS = [
    (DOUBLE, 0, 0.0),
    (DOUBLE, 2**60, 2.0**60),
    (DOUBLE, Decimal("19.99"), 19.99),
    (DOUBLE, np.float32(0.5), 0.5),
    (FLOAT, 0.25, 0.25),
    (INT, 3.0, 3),
    (INT, -(2**31), -(2**31)),
    (INT, True, 1),
    (INT, "17", 17),
    (INT, Decimal("17.00"), 17),
    (LONG, np.int64(BIG), BIG),
    (MONEY, round(10.0 * 0.2, 2), Decimal("2.00")),
    (MONEY, 19.99, Decimal("19.99")),
    (MONEY, 5, Decimal("5.00")),
    (MONEY, Decimal("2.5000"), Decimal("2.50")),
    (T.DecimalType(38, 0), 10**37 + 1, Decimal(10**37 + 1)),
    (TEXT, BIG, str(BIG)),
    (TEXT, 12345678.9, "12345678.9"),
    (TEXT, True, "true"),
    (TEXT, date(2026, 3, 2), "2026-03-02"),
    (TEXT, "zoë", "zoë"),
    (FLAG, 1, True),
    (FLAG, np.False_, False),
    (FLAG, "false", False),
    (DATE, datetime(2026, 3, 2), date(2026, 3, 2)),
    (DATE, "2026-03-02", date(2026, 3, 2)),
    (T.TimestampNTZType(), date(2026, 3, 2), datetime(2026, 3, 2)),
    (T.TimestampNTZType(), np.datetime64("2026-03-02T12:00", "ns"), NOON),
    (T.BinaryType(), "é", "é".encode()),
]
OTHERS = [
    (TEXT, UUID(int=1), "00000000-0000-0000-0000-000000000001"),
    (TEXT, Color.red, "red"),
    (INT, pd.NA, None),
    (TIME, pd.NaT, None),
    (TIME, datetime(2026, 3, 2, 13, tzinfo=BERLIN), NOON),
    (TIME, pd.Timestamp(NOON, tz=UTC), NOON),
    (TIME, "2026-03-02T12:00:00Z", NOON),
    (T.ArrayType(DOUBLE), (1, None, 2.5), [1.0, None, 2.5]),
    (T.ArrayType(LONG), np.array([BIG]), [BIG]),
    (T.MapType(TEXT, MONEY), {1: 2}, {"1": Decimal("2.00")}),
    (POINT, (1, 2.0), Row(x=1.0, y=2)),
    (POINT, Row(y=2, x=1), Row(x=1.0, y=2)),
    (POINT, namedtuple("P", "y x")(2, 1), Row(x=1.0, y=2)),
    (POINT, Point(1, 2), {"x": 1.0, "y": 2}),
    (POINT, {"x": 1}, {"x": 1.0, "y": None}),
    (POINT, {"x": 1, "y": 2, "z": 3}, {"x": 1.0, "y": 2}),
]
LOSSES = [
    (INT, 3_000_000_000, "out of range"),
    (INT, 3e9, "out of range"),
    (INT, 2**31, "out of range"),
    (T.ByteType(), 128, "out of range"),
    (INT, 7.5, "has a fraction"),
    (INT, "seventeen", "declared type"),
    (INT, date(2026, 3, 2), "declared type"),
    (LONG, float(BIG), "has lost digits"),
    (LONG, float("-inf"), "infinite"),
    (DOUBLE, BIG, "more digits"),
    (DOUBLE, Decimal(1) / 3, "more digits"),
    (FLOAT, 1e39, "out of range"),
    (FLOAT, 2**24 + 1, "out of range"),
    (MONEY, 2.005, r"round\(value, 2\)"),
    (MONEY, Decimal("2.002"), r"round\(value, 2\)"),
    (MONEY, 10**10, "out of range"),
    (TEXT, b"secret", "json.dumps"),
    (TEXT, {"secret": 1}, "json.dumps"),
    (FLAG, 7, "declared type"),
    (FLAG, "secret", "declared type"),
    (DATE, NOON, "time of day"),
    (DATE, "02/03/2026", "declared type"),
    (TIME, 1772452800, "declared type"),
    (TIME, pd.Timestamp("2026-03-02 12:00:00.000000001"), "nanoseconds"),
    (TIME, "2026-03-02 12:00:00.000000001", "nanoseconds"),
    (T.BinaryType(), 77, "declared type"),
    (T.ArrayType(TEXT), "secret", "declared type"),
    (T.ArrayType(INT), [1, 2**31], "int in array<int>"),
    (POINT, {"x": 1, "secret": 2}, "lacks y"),
    (POINT, [1, 2, 3], "number of fields"),
]
OTHER_LOSSES = [
    (LONG, 2**63, "out of range"),
    (INT, float("nan"), "NaN"),
    (TEXT, "cut \ud83d", "declared type"),
    (TEXT, object(), "json.dumps"),
    (T.TimestampNTZType(), NOON.replace(tzinfo=BERLIN), "time zone"),
    (T.ArrayType(TEXT), {"secret"}, "sorted"),
    (T.ArrayType(INT, containsNull=False), [None], "allows none"),
    (T.MapType(INT, INT), {1: 1, "1": 2}, "Two keys"),
]


def as_value(declared, value):
    return converter(declared, "the UDF f")(value)


def in_pandas(declared, value):
    (result,) = pandas_converter(declared, "f")(pd.Series([value])).tolist()
    return result.to_pydatetime() if isinstance(result, pd.Timestamp) else result


def in_arrow(declared, value):
    column = pa.array(pd.Series([value])) if isinstance(value, pd.Timestamp | np.datetime64) else None
    if isinstance(value, int) and value >= 2**63:
        value = Decimal(value)
    return arrow_converter(declared, "f")(column or pa.array([value]))[0].as_py()


def cases(everywhere, only_values):
    return [
        *((form, *case) for form in (as_value, in_pandas, in_arrow) for case in everywhere),
        *((as_value, *case) for case in only_values),
    ]


@pytest.mark.parametrize(("form", "declared", "value", "expected"), cases(SCALARS, OTHERS))
def test_converted(form, declared, value, expected):
    assert repr(form(declared, value)) == repr(expected)


@pytest.mark.parametrize(("form", "declared", "value", "remedy"), cases(LOSSES, OTHER_LOSSES))
def test_refused(form, declared, value, remedy):
    with pytest.raises(ConversionError, match=remedy) as caught:
        form(declared, value)
    message = str(caught.value)
    assert message.startswith("the UDF f returned ") and declared.simpleString() in message
    assert str(value) not in message and "secret" not in message and caught.value.__context__ is None


def test_nan_is_null_in_pandas():
    for declared in (INT, MONEY, TEXT, FLAG):
        assert pandas_converter(declared, "f")(pd.Series([1, np.nan])).isna().tolist() == [False, True]
