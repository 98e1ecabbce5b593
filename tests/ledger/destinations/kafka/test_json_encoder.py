"""The JSON encoder produces the same bytes as PostgreSQL."""

from __future__ import annotations

import random

import numpy as np
import psycopg
import pyarrow as pa
import pytest
from psycopg import sql
from sqlalchemy.dialects.postgresql.base import PGDialect

from ratchet.destinations.text_encoder import encode_key, encode_objects
from ratchet.sinks.encoding.binary import COPY_BEGINS, COPY_ENDS, encode_batch, wire_batch
from ratchet.sinks.encoding.forms import canonicalize
from ratchet.sinks.types import sql_type
from ratchet.spec.columns import parse_columns
from ratchet.spec.types import is_scalar
from ratchet.values.arrow import arrow_schema
from tests.ledger.destinations import sql_reference
from tests.ledger.destinations.typed import COLUMNS, cells


def compare(url: str, columns: str, table: pa.Table, pieces: list[slice]) -> None:
    """Compare the values and every possible key, encoding each piece on its own."""
    fields = parse_columns(columns)
    keys = [column for column in fields if is_scalar(column.type)]
    (rows,) = canonicalize("rows", table, fields).combine_chunks().to_batches()
    declared = ", ".join(f'"{each.name}" {sql_type(each.type).compile(dialect=PGDialect())}' for each in fields)
    with psycopg.connect(url) as conn:
        conn.execute(f"create temp table given ({declared}, n bigint)")
        wired = wire_batch(rows, fields).append_column("n", pa.array(range(len(rows))))
        with conn.cursor().copy("copy given from stdin (format binary)") as copy:
            copy.write(COPY_BEGINS + encode_batch(wired, fields) + COPY_ENDS)
        selected = sql.SQL(", ").join([sql_reference.json_of(fields), *map(sql_reference.key_of, keys)])
        result = conn.execute(sql.SQL("select {} from given order by n").format(selected))
        expected = [tuple(cell.encode() if isinstance(cell, str) else cell for cell in row) for row in result]
    for piece in pieces:
        encoded = [encode_objects(rows[piece], fields)]
        encoded += [encode_key(key.type, rows[piece][key.name]) for key in keys]
        for *actual, wanted in zip(*(each.to_pylist() for each in encoded), expected[piece], strict=True):
            assert tuple(actual) == wanted


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize("seed", range(3))
def test_values_and_keys_of_every_type(ledger_url, seed):
    dice = random.Random(seed)
    table = pa.Table.from_pylist([cells(dice) for _ in range(300)], schema=arrow_schema(parse_columns(COLUMNS)))
    compare(ledger_url, COLUMNS, table, [slice(300), *(slice(at, at + 1 + at % 3) for at in range(0, 300, 13))])


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize(("column", "kind"), [("v double", np.float64), ("v float", np.float32)])
def test_floats(ledger_url, column, kind):
    dice, count = np.random.default_rng(5), 10_000
    with np.errstate(all="ignore"):
        edges = np.array([*(2.0**n for n in range(-1074, 1024)), *(float(f"1e{n}") for n in range(-323, 309))], kind)
        short = dice.integers(1, 10 ** dice.integers(1, 17, count)) * 10.0 ** dice.integers(-12, 24, count)
        ties = dice.integers(1, 2 ** dice.integers(15, 54, count)) / 2.0 ** dice.integers(0, 30, count)
        neighbors = [np.nextafter(edges, kind(limit)) for limit in (0, np.inf)]
        bits = np.frombuffer(dice.bytes(4 * count), kind)
        values = np.concatenate([edges, *neighbors, short.astype(kind), -ties.astype(kind), bits])
    compare(ledger_url, column, pa.table({"v": values[np.isfinite(values)]}), [slice(None)])
