"""What the schemas of change events show about their source's columns."""

import json

from ratchet.formats.avro.schema import schema_of
from ratchet.formats.connect.schema import from_avro


def test_avro_fields_that_fill_existing_rows():
    fields = [
        {"name": "required", "type": "int"},
        {"name": "optional", "type": ["null", "int"], "default": None},
        {"name": "zero", "type": [{"type": "int", "connect.default": 0}, "null"], "default": 0},
    ]
    schema = schema_of(json.dumps({"type": "record", "name": "Value", "fields": fields}))
    assert from_avro(schema).filled == {"required", "zero"}
