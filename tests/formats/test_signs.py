"""What change events show about their source table."""

import json
from base64 import b64encode

import pyarrow as pa

from ratchet import Debezium, Topic
from ratchet.formats.avro.schema import schema_of
from ratchet.formats.connect.schema import from_avro
from ratchet.formats.envelope import Envelope
from ratchet.testing.records import batch_of


def test_avro_fields_that_fill_existing_rows():
    fields = [
        {"name": "required", "type": "int"},
        {"name": "optional", "type": ["null", "int"], "default": None},
        {"name": "zero", "type": [{"type": "int", "connect.default": 0}, "null"], "default": 0},
    ]
    schema = schema_of(json.dumps({"type": "record", "name": "Value", "fields": fields}))
    assert from_avro(schema).filled == {"required", "zero"}


def test_signs_are_located_in_each_partition():
    insert, truncation = {"op": "c", "after": {"v": 1}}, {"op": "t"}
    events = [b64encode(json.dumps(each).encode()) for each in (insert, insert, truncation, insert, insert)]
    batch = batch_of([None, b"not base64", *events], range(10, 17))
    partitions = pa.array([0, 0, 0, 1, 1, 0, 1], pa.int32())
    batch = batch.set_column(batch.schema.get_field_index("_partition"), "_partition", partitions)
    sightings = Envelope(Topic("things", value=Debezium("v int", unwrap="base64"))).open(batch).sightings
    assert {
        sign.kind: {partition: (first.offset, last.offset) for partition, (first, last) in spans.items()}
        for sign, spans in sightings.items()
    } == {"table": {0: (12, 15), 1: (13, 16)}, "truncation": {1: (14, 14)}}
