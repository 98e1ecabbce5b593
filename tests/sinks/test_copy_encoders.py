"""The COPY encoder stores the values that PostgreSQL reads from their text."""

import math
import random
import sys
from datetime import UTC, date, datetime
from decimal import Decimal

import psycopg
import pyarrow as pa
import pytest
from sqlalchemy.dialects import postgresql

from ratchet.sinks.encoding import binary
from ratchet.sinks.encoding.forms import written_schema
from ratchet.sinks.types import sql_type
from ratchet.spec.columns import parse_columns
from ratchet.spec.types import NAMED


def decimals(precision, scale):
    rng = random.Random(precision + scale)
    digits = [0, 10**precision - 1, *(10**n for n in range(precision))]
    digits += [rng.randrange(10**n) for n in range(1, precision + 1)]
    return [Decimal(f"{sign}{each}e-{scale}") for each in digits for sign in "+-"]


FLOATS = [0.0, -0.0, 1.5, math.nan, math.inf, -math.inf]
SCALARS = {
    "string": ["", "a", 'ä€😀\\"\n,{}', "NULL", "x" * 70_000],
    "boolean": [True, False],
    "smallint": [0, -1, 258, -(2**15), 2**15 - 1],
    "int": [0, -1, 258, -(2**31), 2**31 - 1],
    "bigint": [0, -1, 258, -(2**63), 2**63 - 1],
    "float": [*FLOATS, 2.0**-149, 2.0**127],
    "double": [*FLOATS, 0.1, 5e-324, sys.float_info.max],
    "date": [date.min, date(1969, 12, 31), date(2000, 1, 1), date.max],
    "time": ["00:00:00.000000", "12:34:56.000789", "23:59:59.999999"],
    "binary": [b"", b"\0", bytes(range(256))],
    **{
        f"decimal({precision},{scale})": decimals(precision, scale)
        for precision, scale in [
            (1, 0),
            (1, 1),
            (9, 2),
            (12, 3),
            (18, 4),
            (20, 5),
            (38, 0),
            (38, 10),
            (38, 37),
            (38, 38),
        ]
    },
}
VALUES = {
    **SCALARS,
    **{f"array<{kind}>": [[], [None], each, [*each[:1], None, *each[1:]]] for kind, each in SCALARS.items()},
    "timestamp": [each.replace(tzinfo=UTC) for each in (datetime.min, datetime(1999, 12, 31, 1), datetime.max)],
    "uuid": ["00000000-0000-0000-0000-000000000000", "f81d4fae-7dec-11d0-a765-00a0c91e6bf6"],
    "json": ["null", '"ä"', "1.10", '{"a":[1,{}]}'],
    "array<uuid>": ["[]", '["f81d4fae-7dec-11d0-a765-00a0c91e6bf6"]'],
    "array<timestamp>": ['["2026-03-02T00:00:00.000000Z"]'],
    "array<array<int>>": ["[[1],[]]"],
    "map<string, int>": ["{}", '{"a":1}'],
    "struct<a: int>": ['{"a":null}'],
}


def test_every_named_type_has_values():
    assert NAMED.keys() <= VALUES.keys()


def test_stored_values(postgres):
    with psycopg.connect(postgres.ledger_url) as conn:
        for kind, values in VALUES.items():
            columns = parse_columns(f"n int, v {kind}")
            ddl = sql_type(columns[1].type).compile(dialect=postgresql.dialect())
            conn.execute(f"create temp table copied (n int, v {ddl}); create temp table expected (like copied)")
            rows = list(enumerate([None, *values, None, *values]))
            whole = pa.RecordBatch.from_pylist([{"n": n, "v": v} for n, v in rows], written_schema(columns))
            # Slices begin inside the buffers, and one has only a null, one no row and one no null.
            batches = [whole[:1], whole[1:1], whole[1:2], whole[2 : len(values) + 3], whole[len(values) + 3 :]]
            parts = [binary.encode_batch(binary.wire_batch(batch, columns), columns) for batch in batches]
            with conn.cursor().copy("copy copied from stdin (format binary)") as copy:
                copy.write(b"".join([binary.COPY_BEGINS, *parts, binary.COPY_ENDS]))
            with conn.cursor().copy("copy expected from stdin") as copy:
                for row in rows:
                    copy.write_row(row)
            query = "select n, v::text from {} order by n"
            copied, expected = (conn.execute(query.format(table)).fetchall() for table in ("copied", "expected"))
            assert copied == expected and len(copied) == len(rows), kind
            conn.rollback()


@pytest.mark.parametrize(
    "array", [pa.array([-(2**31) + 10_956], pa.date32()), pa.array([-(2**63)], pa.timestamp("us", "UTC"))]
)
def test_early_times_do_not_wrap_around(array):
    with pytest.raises(OverflowError):
        binary.encode_batch(pa.record_batch({"v": array}), ())
