"""Mutated Protobuf messages with repeated and unknown fields, compared with the messages of Google's library."""

from __future__ import annotations

from random import Random

import pyarrow as pa

from ratchet.formats.columnar.scan import Batch, OneSchema
from ratchet.formats.protobuf.decoder import MessageColumns, MessageReader, ProtobufDecoder
from ratchet.formats.protobuf.schema import from_text, schema_of
from ratchet.spec.columns import parse_columns
from tests.fuzz.cases import EDGES, Case, compare, mutate

_SCHEMA = """
import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";
enum Colour { RED = 0; GREEN = 1; }
message Row {
  LABEL int32 a = 1; LABEL uint64 b = 2; LABEL sint32 c = 3; LABEL bool d = 4; LABEL Colour e = 5;
  LABEL double f = 6; LABEL sfixed64 g = 7; LABEL float h = 8; LABEL fixed32 i = 9;
  LABEL string j = 10; LABEL bytes k = 11; repeated sint64 l = 12; map<int32, int64> m = 13;
  LABEL google.protobuf.Timestamp n = 14; LABEL google.protobuf.Int64Value o = 15;
  LABEL Row p = 16; oneof choice { Row q = 17; int64 r = 18; }
}
"""
_MESSAGES = {
    syntax: schema_of(from_text(f'syntax = "{syntax}";' + _SCHEMA.replace("LABEL", label))).message("Row")
    for syntax, label in (("proto2", "optional"), ("proto3", ""))
}
_COLUMNS = (
    "a:int a:smallint b:bigint b:decimal(20,0) c:int d:boolean e:string e:int f:double f:float g:bigint "
    "g:timestamp(nanos) h:float h:double i:bigint j:string j:date k:binary l:array<bigint> m:json n:timestamp "
    "n.seconds:bigint o:bigint p:json q:json r:bigint"
).split()


def generate(random: Random) -> Case:
    chosen = [column.split(":") for column in random.sample(_COLUMNS, random.randint(1, 5))]
    columns = [
        f"c{n} {kind} from {random.choice(('', '', 'p.', 'q.', 'p.q.'))}{path}" for n, (path, kind) in enumerate(chosen)
    ]
    options = {"syntax": random.choice(list(_MESSAGES)), "columns": ", ".join(columns)}
    return Case([mutate(random, _message(random, 0)) for _ in range(40)], options)


def _message(random: Random, depth: int) -> bytes:
    return b"".join(_field(random, random.randint(1, 20), depth) for _ in range(random.randrange(max(1, 12 >> depth))))


def _field(random: Random, number: int, depth: int) -> bytes:
    tag = number << 3
    match number if random.random() < 0.98 else random.randint(1, 20):
        case 6 | 7:
            return _varint(tag | 1) + random.randbytes(8)
        case 8 | 9:
            return _varint(tag | 5) + random.randbytes(4)
        case 10 | 11 | 12:
            body = random.choice((b"", "é😀.".encode(), b"2024-02-29"))
        case 13 | 14 | 15:
            body = _field(random, 1, depth) + _field(random, 2, depth)
        case 16 | 17:
            body = _message(random, depth + 1)
        case 19:
            return _varint(tag | 3) + _message(random, depth + 2) + _varint(tag | 4)
        case _:
            return _varint(tag) + _varint(random.choice(EDGES))
    body = mutate(random, body) if random.random() < 0.1 else body
    length = _varint(len(body))
    if random.random() < 0.02:
        length = length[:-1] + bytes([length[-1] | 128]) + b"\x80" * random.randrange(9) + b"\0"
    return _varint(tag | 2) + length + body


def _varint(number: int) -> bytes:
    number %= 2**64
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + _varint(number >> 7)


def check(case: Case) -> int:
    columns, values = parse_columns(case.options["columns"]), pa.array(case.inputs, pa.binary())
    schemas = OneSchema(MessageReader(_MESSAGES[case.options["syntax"]], columns))
    fast, batch = ProtobufDecoder(columns, schemas).decode(values), Batch(schemas, values, None)
    return compare(fast, MessageColumns(columns).decoded([batch.value(n) for n in range(len(batch))]))
