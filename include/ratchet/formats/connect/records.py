"""Parsing of the bytes that Kafka Connect's converters write."""

from __future__ import annotations

from codecs import BOM_UTF8
from collections.abc import Callable
from functools import lru_cache

import msgspec
import pyarrow as pa

from ratchet.formats.connect.columns import Record
from ratchet.formats.connect.logical_types import parse_json
from ratchet.formats.connect.schema import UNKNOWN, Schema, from_json
from ratchet.formats.port import NoRow, Use

Parser = Callable[[pa.BinaryArray, "pa.ListArray | None"], list[Record | NoRow]]


class _Embedded(msgspec.Struct, forbid_unknown_fields=True):
    schema: msgspec.Raw
    payload: msgspec.Raw


_parse_embedded = msgspec.json.Decoder(_Embedded).decode


def parser(registry: str | None, use: Use, wanted: str) -> Parser:
    """Return a parser for Avro if there is a registry, and for JSON otherwise."""
    if registry is None:
        return lambda values, _: [json_record(value, wanted) for value in values.to_pylist()]
    # Avro loads compiled code, which JSON does not need.
    from ratchet.formats.avro.decoder import RegisteredSchemas, connect_records
    from ratchet.formats.columnar.scan import Batch
    from ratchet.formats.registry.client import Registry
    from ratchet.formats.registry.framing import Framing

    schemas = RegisteredSchemas(Registry.of(registry, use), Framing(use.part, "BINARY"), None, ())
    return lambda values, headers: connect_records(Batch(schemas, values, headers))


def split_embedded(value: bytes) -> tuple[bytes, bytes] | None:
    """Return the schema and the payload of a record written with `schemas.enable=true`, or None for other values."""
    try:
        record = _parse_embedded(value)
    except (ValueError, RecursionError):
        return None
    schema = bytes(record.schema)
    return (schema, bytes(record.payload)) if schema.startswith((b"{", b"null")) else None


def json_record(value: bytes, wanted: str) -> Record | NoRow:
    """Parse one JSON record, with or without an embedded schema."""
    text = value.removeprefix(BOM_UTF8)
    schema, payload = split_embedded(text) or (b"null", text)
    try:
        return Record(parse_json(payload), _schema(schema))
    except (ValueError, RecursionError) as error:
        return NoRow(f"the value: found {len(value)} bytes that are no JSON ({error}), wanted {wanted}")
    except ArithmeticError:
        return NoRow(f"the value: found a number with an exponent beyond any, wanted {wanted}")
    except (AttributeError, KeyError, TypeError) as error:
        return NoRow(f"the value: found a schema that is none ({type(error).__name__}), wanted {wanted}")


@lru_cache(maxsize=32)
def _schema(text: bytes) -> Schema:
    """Every record repeats its schema, which is usually much larger than its payload."""
    return UNKNOWN if text == b"null" else from_json(parse_json(text))
