"""The compiled JSON scanner agrees with `JsonDecoder.read`, converts ordinary records itself and loads on demand."""

from __future__ import annotations

import json
import subprocess
import sys
from random import Random

import pyarrow as pa
import pytest

from ratchet.formats.json import decoder
from ratchet.formats.json.decoder import MAX_DEPTH, JsonDecoder
from ratchet.formats.json.paths import RowsOf
from ratchet.formats.json.program import Program
from ratchet.formats.json.rendered import RenderedDecoder
from ratchet.spec.columns import parse_columns
from tests.fuzz import json as fuzz
from tests.fuzz import jsonb
from tests.fuzz.cases import Case, compare

COLUMNS = (
    "i bigint, s string, f double, g double, d decimal(38,18), t timestamp, e timestamp(seconds), day date, "
    "b binary, ok boolean, l array<array<int>>, x decimal(9,2) from o.x, whole json from o, u uuid, c time, "
    "m map<string,array<json>>"
)
RECORD = (
    r'{"i":"wrong","\u0069":-9223372036854775808,"s":"é\n\ud83d\ude00","f":-0.0,"g":0.30000000000000004,'
    r'"d":"-12345678901234567890.5","t":"2024-02-29T01:02:03.1234567\u002B01:00[Europe/Paris]","e":-1.5e-7,'
    r'"day":"2000-02-29","b":"YW\nI=","ok":false,"l":[[1, 2],null,[]],"o":{"x":1},"o":{"y":[{"x":2}]},'
    r'"m":{"\u00e9" : [{"b":1.5E+2,"a":"\u001F\/"} ,null] ,"":null},'
    r'"u":"123E4567E89B12D3A456426614174000","c":"10:00", "other":[true,{"":null},1E+2,"\u0000"]}'
).encode()


def check(columns: str, values: list[bytes], rows: RowsOf = "object") -> int:
    return fuzz.check(Case(values, {"columns": columns, "rows": rows, "quoted_numbers": False}))


def doubtful(columns: str, values: list[bytes], rows: RowsOf = "object") -> set[int]:
    return Program(parse_columns(columns), rows, False, MAX_DEPTH).scan(pa.array(values, pa.binary())).doubtful


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("seed", range(4))
def test_random_records_give_the_rows_and_errors_of_the_exact_reader(seed: int) -> None:
    random = Random(seed)
    assert sum(fuzz.check(fuzz.generate(random)) for _ in range(80)) > 100


@pytest.mark.parametrize("rows", ["object", "array"])
def test_valid_records_need_no_fallback(rows: RowsOf) -> None:
    values = [RECORD, b" { } "] if rows == "object" else [b"[%s , {}]" % RECORD, b" [ ] "]
    assert check(COLUMNS, values, rows) == 2
    assert doubtful(COLUMNS, values, rows) == set()


@pytest.mark.parametrize("columns", [COLUMNS, "absent int"], ids=["declared", "undeclared"])
def test_every_truncation_and_missing_byte_is_read_exactly(columns: str) -> None:
    places = range(len(RECORD))
    check(columns, [RECORD[:at] for at in places] + [RECORD[:at] + RECORD[at + 1 :] for at in places])


@pytest.mark.parametrize(
    "model",
    [
        b'{"a":12,"o":{"x":"text","l":[1,2]},"undeclared":[true,{"a":5}],"s":"z"}',
        b' { "o" : null , "a" : 1 , "a" : null } ',
        b'{"o":{"x":"first"},"s":"","o":{"l":[]}}',
    ],
    ids=["nested", "null_object", "duplicate_object"],
)
def test_a_record_that_resembles_its_predecessor_is_read_exactly(model: bytes) -> None:
    places = range(len(model) + 1)
    edits = (b"", b'"', b"0", b",", b"}", b" ", b"s")
    variants = [model[:at] + edit + model[at + cut :] for at in places for edit in edits for cut in (0, 1)]
    variants += [model[:at] for at in places] + [model.replace(b"null", new) for new in (b"1234", b'{"x":"y"}')]
    # Enough matches between the variants keep the comparison of layouts switched on.
    values = [value for variant in variants for value in (*[model] * 4, variant)] + [model]
    assert check("a int, s string, x string from o.x, l array<int> from o.l", values) > 4 * len(variants)


@pytest.mark.parametrize("template", [b'{"u":"%s"}', b'{"u":"a%s plus padding"}', b'{"u":"\\%s"}', b'{"u":1%s}'])
def test_every_byte_is_checked_in_an_undeclared_field(template: bytes) -> None:
    assert 0 < check("a int", [template % bytes([byte]) for byte in range(256)]) < 256


@pytest.mark.parametrize("rows", ["object", "array"])
def test_the_depth_limit_counts_an_array_of_rows(rows: RowsOf) -> None:
    template = b'{"u":%s%s}' if rows == "object" else b'[{"u":%s%s}]'
    values = [template % (b"[" * depth, b"]" * depth) for depth in range(MAX_DEPTH - 2, MAX_DEPTH + 1)]
    assert check("a int", values, rows) == 3 - len(doubtful("a int", values, rows)) == (2 if rows == "object" else 1)


@pytest.mark.parametrize("escape", [b"", rb"\\", rb"\u00e9", rb"\u0000"])
def test_a_string_is_copied_whatever_the_place_of_its_escape(escape: bytes) -> None:
    texts = [b"abcdefghijklmnopq"[:before] + escape + b"z" * after for before in range(18) for after in range(10)]
    values = [rb'{"s":"%s","t":"\t"}' % text for text in texts] + [b'{"s":"%s"}' % texts[-1]]
    assert check("s string, t string", values) == (0 if b"0000" in escape else len(values))


def test_a_huge_exponent_that_the_digits_cancel_is_read_exactly() -> None:
    zeros = b"0" * 100_000
    check("d double", [b'{"d":0.%s1e100001}' % zeros, b'{"d":1%se-100000}' % zeros, b'{"d":1e0001}'])


def test_random_documents_are_written_as_the_exact_writer_does() -> None:
    random = Random(1)
    cases = [jsonb.generate(random) for _ in range(60)]
    assert sum(map(jsonb.check, cases)) > sum(len(case.inputs) for case in cases) / 3


def test_documents_at_the_limits_of_the_compiled_writer() -> None:
    members = [b'"%d":%d' % (number % 1500, number) for number in range(2000)]
    Random(1).shuffle(members)
    written = [b"{%s}" % b",".join(members), b'{"b":1,"a":' * MAX_DEPTH + b"1" + b"}" * MAX_DEPTH, b"[1e999,-1e-999]"]
    declined = [b"[%s]" % written[1], b"[%s]" % b",".join([b"1e999"] * 99), b"0." + b"1" * 16_384, b"", b" "]
    assert [jsonb.check(Case([text])) for text in written + declined] == [1] * len(written) + [0] * len(declined)


def test_a_map_keeps_the_first_position_and_the_last_value_of_a_duplicate_key() -> None:
    values = [b'{"m":{"a":1,"b":2}}', rb'{"m":{"b":1,"a":2,"\u0062":3}}', b'{"m":{"b":4}}']
    decoded = JsonDecoder(parse_columns("m map<string,int>")).decode(pa.array(values))
    assert decoded.columns["m"].to_pylist() == [[("a", 1), ("b", 2)], [("b", 3), ("a", 2)], [("b", 4)]]
    assert doubtful("m map<string,int>", values) == {1}


def test_a_wide_nested_object_is_read_in_any_order() -> None:
    row = {f"c{number}": number for number in range(2000)}
    members = [*row.items(), *((f"other_{name}", "x") for name in row)]
    Random(1).shuffle(members)
    columns = parse_columns(", ".join(f"{name} int from after.{name}" for name in row))
    decoded = JsonDecoder(columns).decode(pa.array([json.dumps({"after": dict(members)}).encode()]))
    assert decoded.columns.to_pylist() == [row]


@pytest.mark.parametrize("scans", [True, False])
def test_neither_chunks_nor_the_choice_of_reader_change_a_result(monkeypatch: pytest.MonkeyPatch, scans: bool) -> None:
    monkeypatch.setattr(decoder, "CHUNK", 7)
    monkeypatch.setattr(decoder, "is_worth_scanning", lambda _: scans)
    random = Random(5)
    assert sum(fuzz.check(fuzz.generate(random)) for _ in range(30)) > 30


def test_the_decoder_for_destinations_agrees_with_the_json_decoder() -> None:
    columns = parse_columns("l array<array<int>>, b binary, o struct<y:json>")
    deep = b'{"o":{"y":%s%s}}' % (b"[" * MAX_DEPTH, b"]" * MAX_DEPTH)
    values = pa.array([RECORD, b'{"b":"YWI=","l":null}', b"{}", b'{"l":[1]}', b'{"b":"Y"}', b"{", b"[]", deep])
    rendered, expected = RenderedDecoder(columns).decode(values), JsonDecoder(columns).decode(values)
    assert compare(rendered, expected) == 3
    assert rendered.errors == expected.errors


@pytest.mark.all
def test_numba_is_imported_only_for_enough_input_and_never_for_destinations() -> None:
    script = """
import sys
import pyarrow as pa
from ratchet.formats.json.decoder import JsonDecoder
from ratchet.formats.json.loading import SCAN_AFTER_BYTES
from ratchet.formats.json.rendered import RenderedDecoder
from ratchet.spec.columns import parse_columns

values = pa.array([b'{"s":"%s"}' % (b"x" * (SCAN_AFTER_BYTES // 2))])
for kind in (RenderedDecoder, RenderedDecoder, JsonDecoder, JsonDecoder):
    kind(parse_columns("s string")).decode(values)
    print("numba" in sys.modules)
"""
    assert subprocess.check_output([sys.executable, "-c", script], text=True).split() == ["False"] * 3 + ["True"]
