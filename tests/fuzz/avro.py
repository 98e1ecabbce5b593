"""Mutated Avro data of random schemas, which are sometimes damaged too, compared with fastavro's objects."""

from __future__ import annotations

import json
from io import BytesIO
from random import Random
from typing import Any

import fastavro
import pyarrow as pa

from ratchet.formats.avro.decoder import WANTED, AvroDecoder, SchemaReader
from ratchet.formats.avro.schema import schema_of
from ratchet.formats.binary import InvalidSchema
from ratchet.formats.columnar.scan import Batch, OneSchema
from ratchet.formats.object_columns import ObjectColumns
from ratchet.spec.columns import parse_columns
from tests.fuzz.cases import EDGES, Case, compare, mutate

_FLOATS = [0.0, -0.0, 1.5, 3e38, 1e-40, float("nan"), float("inf")]
_NODE = {"type": "record", "name": "Node", "fields": [{"name": "next", "type": ["null", "Node"]}]}
_FIELDS: list[tuple[Any, str, list[Any]]] = [
    ("boolean", "boolean", [True, False]),
    ("int", "smallint int double", [0, -1, 2**15, 2**31 - 1]),
    ("long", "bigint int float decimal(18,2) timestamp(millis) timestamp(nanos)", EDGES),
    ("float", "float double", _FLOATS),
    ("double", "double float", _FLOATS),
    ("string", "string uuid date timestamp", ["", "é😀", "2024-02-29", "2024-02-29T01:02:03.1234567Z", "a" * 32]),
    ("bytes", "binary uuid", [b"", bytes(16)]),
    ({"type": "fixed", "name": "Fixed", "size": 16}, "binary uuid", [bytes(range(16))]),
    ({"type": "enum", "name": "Enum", "symbols": ["A", "B"]}, "string", ["A", "B"]),
    ({"type": "int", "logicalType": "date"}, "date", [0, -719_162, 2_932_896]),
    ({"type": "int", "logicalType": "time-millis"}, "time", [0, 86_399_999]),
    ({"type": "long", "logicalType": "time-micros"}, "time", [1, 86_399_999_999]),
    ({"type": "long", "logicalType": "timestamp-micros"}, "timestamp", [-1, 253_402_300_799_999_999]),
    ({"type": "long", "logicalType": "local-timestamp-millis"}, "timestamp", [1, -62_135_596_800_000]),
    ({"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}, "decimal(9,2) double", [b"\x85\x01"]),
    ({"type": "array", "items": ["null", "long"]}, "array<bigint> json", [[], [1, None, -5]]),
    ({"type": "map", "values": "string"}, "map<string,string> json", [{}, {"a": "b", "": "é"}]),
    (_NODE, "json struct<next:json>", [{"next": None}, {"next": {"next": {"next": None}}}]),
]
_TYPES = sorted({name for _, names, _ in _FIELDS for name in names.split()})
_SCHEMA_VALUES: list[Any] = [None, True, -1, -(2**40), 0, 2**70, 1.5, "", "Row", "long", "decimal", "fixed", [], {}]


def generate(random: Random) -> Case:
    chosen = {f"f{n}": field for n, field in enumerate(random.sample(_FIELDS, random.randint(1, 5)))}
    fields = [{"name": name, "type": random.choice((kind, ["null", kind]))} for name, (kind, _, _) in chosen.items()]
    text = json.dumps({"type": "record", "name": "Row", "fields": fields})
    schema, inputs = fastavro.parse_schema(json.loads(text)), []
    for _ in range(40):
        buffer = BytesIO()
        fastavro.schemaless_writer(buffer, schema, {name: random.choice(field[2]) for name, field in chosen.items()})
        inputs.append(mutate(random, buffer.getvalue()))
    columns = [
        f"{name} {random.choice(_TYPES if random.random() < 0.1 else chosen[name][1].split())}"
        for name in random.sample(list(chosen), random.randint(1, len(chosen)))
    ]
    if random.random() < 0.2:
        text = json.dumps(_damage(random, json.loads(text)))
    return Case(inputs, {"schema": text, "columns": ", ".join(columns)})


def _damage(random: Random, node: Any) -> Any:
    if random.random() < 0.04:
        return random.choice(_SCHEMA_VALUES)
    if isinstance(node, dict):
        return {key: _damage(random, value) for key, value in node.items() if random.random() > 0.01}
    return [_damage(random, item) for item in node] if isinstance(node, list) else node


def check(case: Case) -> int:
    columns, values = parse_columns(case.options["columns"]), pa.array(case.inputs, pa.binary())
    try:
        written = SchemaReader(schema_of(case.options["schema"]), None, columns)
    except InvalidSchema:
        return 0
    fast = AvroDecoder(columns, OneSchema(written)).decode(values)
    batch = Batch(OneSchema(written), values, None)
    return compare(fast, ObjectColumns(columns, WANTED).decoded([batch.value(n) for n in range(len(batch))]))
