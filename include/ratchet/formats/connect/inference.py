"""Column types for the fields of a Kafka Connect schema."""

from __future__ import annotations

from ratchet.formats.connect.schema import Schema
from ratchet.spec import types
from ratchet.spec.columns import DEEPEST

_TYPES: dict[str, types.Type] = {
    "int8": types.SMALLINT,
    "int16": types.SMALLINT,
    "int32": types.INT,
    "int64": types.BIGINT,
    "bytes": types.BINARY,
    **types.NAMED,
}
_VARIABLE_SCALE = 18
_DECIMAL_BITS = 126
"""The longest bit string that 38 digits hold."""


def column_type(schema: Schema, depth: int = 1) -> types.Type:
    """Return a type that holds the field's values. Structs and unknown types become `json`."""
    logical = schema.logical or schema.avro_logical.removeprefix("local-").partition("-")[0]
    if logical == "decimal":
        scale = str(schema.scale)
        return types.Decimal(38, int(scale) if scale in map(str, range(39)) else _VARIABLE_SCALE)
    if schema.logical == "bits" and str(schema.length) in map(str, range(_DECIMAL_BITS + 1)):
        return types.BIGINT if int(str(schema.length)) < types.BIGINT.bits else types.Decimal(38, 0)
    if schema.name == "io.debezium.data.Uuid":
        return types.UUID
    if schema.type == "array" and schema.element is not None and depth < DEEPEST:
        return types.Array(column_type(schema.element, depth + 1))
    return _TYPES.get(logical) or _TYPES.get(schema.type, types.JSON)
