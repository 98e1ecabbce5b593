"""Mutated CSV under every option, read by Arrow in a batch and compared with the reader of single values."""

from __future__ import annotations

from random import Random

import pyarrow as pa

from ratchet import Csv
from ratchet.formats.csv.decoder import CsvDecoder
from ratchet.formats.port import Decoded, NoRow
from tests.fuzz.cases import Case, compare, mutate

_CELLS = {
    "string": ["a", '"a,""b""\r\nc"', '""', "é😀"],
    "int": ["0", "-2147483648", "+07"],
    "bigint": ["9223372036854775807", '"1"'],
    "float": ["1.5", "3.4028235e38", "16777217"],
    "double": ["-0", "1e308", "4.9e-324"],
    "decimal(9,2)": ["1234567.89", "-1e2", "0.100"],
    "boolean": ["TRUE", "f"],
    "date": ["2024-02-29", "0001-01-01"],
    "time": ["23:59:59.9999999", "00:00:00"],
    "timestamp": ["9999-12-31T23:59:59Z", "0001-01-01 01:00:00.1234567+01:00"],
    "timestamp(millis)": ["1700000000000", "-1.0005"],
    "uuid": ["123e4567-e89b-12d3-a456-426614174000"],
    "binary": ["YWJj", "YQ=="],
    "json": ['"{""a"":[1e5,""\\u00e9""]}"', "null", "[[1]]"],
    "array<string>": ['"[""\\ud83d\\ude00"",null]"', "[]"],
}
_TOKENS = [token.encode() for token in (*'",;\t\r\n \0\ufeff\\-+.e09[٣', "\r\n", '""', "NULL", "e999", "\\ud800")]


def generate(random: Random) -> Case:
    kinds = random.choices(list(_CELLS), k=random.randint(1, 4))
    rows, header = random.choice((("line", False), ("lines", False), ("lines", True)))
    separator, null = random.choice(",,,;\t| \\^]"), random.choice(("", "", "NULL", None))
    inputs = []
    for _ in range(20):
        lines = [[f"c{n}" for n in range(len(kinds))]] * header
        for _ in range(1 if rows == "line" else random.randrange(4)):
            lines.append([random.choice([*_CELLS[kind], null or ""]) for kind in kinds])
        end = random.choice(("\n", "\r\n"))
        text = end.join(map(separator.join, lines)) + end * random.randrange(2)
        inputs.append(mutate(random, text.encode(), _TOKENS))
    if random.random() < 0.9:
        # One value that is not UTF-8 sends the whole batch to the slow reader.
        inputs = [value.decode(errors="ignore").encode() for value in inputs]
    columns = ", ".join(f"c{n} {kind}" for n, kind in enumerate(kinds))
    return Case(inputs, {"columns": columns, "rows": rows, "header": header, "separator": separator, "null": null})


def check(case: Case) -> int:
    declared = Csv(**case.options)
    decoder = CsvDecoder(declared, declared.written)
    fast = decoder.decode(pa.array(case.inputs, pa.binary()))
    rows, parents, errors, cut = [], [], [], 0
    for number, value in enumerate(case.inputs):
        try:
            reading, _ = decoder.read(value)
        except NoRow as error:
            errors.append(str(error))
            continue
        errors.append(None)
        rows += reading.rows
        parents += [number] * len(reading.rows)
        cut += reading.cut
    schema = fast.columns.schema
    exact = pa.record_batch([pa.array([row[n] for row in rows], kind) for n, kind in enumerate(schema.types)], schema)
    return compare(fast, Decoded(exact, pa.array(parents, pa.int32()), pa.array(errors, pa.string()), cut=cut))
