"""Detection of a topic's format and columns from sample records, for `ratchet init`."""

# pyarrow has no type annotations.
# pyright: reportUnknownMemberType=false, reportUnknownParameterType=false
# pyright: reportUnknownArgumentType=false, reportUnknownVariableType=false

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, cast

import pyarrow as pa  # pyright: ignore[reportMissingTypeStubs]: it has none

from ratchet.formats.avro import Avro
from ratchet.formats.connect import KafkaConnect
from ratchet.formats.connect.columns import Record
from ratchet.formats.connect.producers import is_change_event, other_producer
from ratchet.formats.connect.records import json_record
from ratchet.formats.connect.schema import UNKNOWN
from ratchet.formats.debezium import Debezium
from ratchet.formats.json import Json
from ratchet.formats.json.paths import path_of
from ratchet.formats.port import Decoded, NoRow, Use
from ratchet.formats.protobuf import Protobuf
from ratchet.formats.wrappers import detect, unwrap
from ratchet.operate.project.correction import Decode, correct
from ratchet.operate.project.inference import columns_of, field_types
from ratchet.spec.columns import Column, parse_columns
from ratchet.spec.source import DeletionColumns
from ratchet.spec.unwrap import DEFAULT_LIMIT, FRAMINGS

_FORMATS = {kind.__name__: kind for kind in (Avro, Debezium, Json, KafkaConnect, Protobuf)}
_MAX_LAYERS = 5
_NO_SCHEMA = (
    "The events have no schema. Check the types: decimals look like strings, and dates and times like integers."
)


@dataclass(frozen=True)
class Suggestion:
    """A format with its arguments. `key` has the columns of the Kafka key if the values are change events."""

    columns: str | None = None
    format: str = "Json"
    arguments: Mapping[str, object] = field(default_factory=dict[str, object])
    notes: tuple[str, ...] = ()
    key: str | None = None
    sampled_rows: Sequence[object] = ()
    """The parsed objects from which the format reads its columns."""
    sampled_keys: Sequence[object] = ()
    """The Kafka keys that are JSON objects."""


def suggest(keys: Sequence[bytes], values: Sequence[bytes], columns: str | None, sink: str | None) -> Suggestion:
    """Suggest a format for these records that agrees with the columns and the sink, if the user chose them."""
    steps, values = _unwrapped(values)
    records, is_array = _rows(values)
    if not records:
        framed = any(step in FRAMINGS for step in steps)
        note = "The values have a schema header and are not JSON. Use --registry, or declare Avro or Protobuf by hand."
        return Suggestion(columns, notes=(note,) if framed else ())
    declared = parse_columns(columns) if columns else ()
    chosen = {str(source).partition(".")[0] for column in declared for source in column.sources}
    kind = "Json" if is_array else _format(records, chosen, sink)
    options = {"rows": "array"} if is_array else {}
    notes = _format_notes(kind, records, chosen)
    rows, old_rows = (_images(records, "after"), _images(records, "before")) if kind == "Debezium" else (records, [])
    if not columns:
        fields = field_types(rows)
        # An old row may have fillers in place of its values, so it decides only the types of its own fields.
        fields |= {path: each for path, each in field_types(old_rows).items() if path not in fields}
        declared, corrections = correct(columns_of(fields), decoding(kind, options, Use(), _binary(values)))
        notes += corrections + _guesses(declared, rows + old_rows)
    key_records = json_objects(keys)
    key = columns_of(field_types(key_records, flatten=True), declared) if kind == "Debezium" else []
    key, corrections = correct(key, decoding("KafkaConnect", {}, Use(), _binary(keys)))
    return Suggestion(
        columns or ", ".join(map(str, declared)) or None,
        kind,
        {**options, **({"unwrap": steps} if steps else {})},
        tuple(dict.fromkeys(notes + corrections)),
        ", ".join(map(str, key)) or None,
        [{"payload": r.payload} if kind == "Json" and r.schema is not UNKNOWN else r.payload for r in rows + old_rows],
        [record.payload for record in key_records],
    )


def decoding(
    kind: str, arguments: Mapping[str, Any], use: Use, values: pa.Array, headers: pa.ListArray | None = None
) -> Decode:
    """Return a function that decodes the values with the named format."""

    def decode(columns: Sequence[Column]) -> Decoded:
        deletions = DeletionColumns(unused=frozenset(column.name for column in columns))
        declared = _FORMATS[kind](", ".join(map(str, columns)), **arguments)
        return declared.decoder(replace(use, deletions=deletions)).decode(values, headers)

    return decode


def _binary(values: Sequence[bytes]) -> pa.Array:
    return pa.array(values, pa.binary())


def _format(records: Sequence[Record], chosen: set[str], sink: str | None) -> str:
    """Return the format of most records. `chosen` has the top-level fields that the user's columns read."""
    has_schema = any(record.schema is not UNKNOWN for record in records)
    if "payload" in chosen and has_schema:
        return "Json"
    is_cdc = 2 * sum(is_change_event(record.payload) for record in records) >= len(records)
    wants_rows = sink in (None, "upsert") and chosen.isdisjoint(("before", "after", "op"))
    if is_cdc and wants_rows and (_images(records, "after") or _images(records, "before")):
        return "Debezium"
    return "KafkaConnect" if has_schema else "Json"


def _format_notes(kind: str, records: Sequence[Record], chosen: set[str]) -> list[str]:
    producers = dict.fromkeys(filter(None, (other_producer(record.payload) for record in records)))
    notes = [f"The sample has {name}: {remedy}." for name, remedy in producers]
    if kind == "Debezium" and any(record.schema is UNKNOWN and is_change_event(record.payload) for record in records):
        notes.append(_NO_SCHEMA)
    if all("__deleted" in record.payload for record in records) and "__deleted" not in chosen:
        notes.append('These are flattened change events. To apply deletions, use KafkaConnect(…, deleted="__deleted").')
    return notes


def _guesses(columns: Sequence[Column], rows: Sequence[Record]) -> list[str]:
    """Return a note about the columns whose type follows from neither a value nor a schema."""
    known = {name for row in rows for name, value in (row.payload | row.schema.fields).items() if value is not None}
    names = ", ".join(column.name for column in columns if path_of(column)[0] not in known)
    return [f"These columns are null throughout the sample, so check their types: {names}."] if names else []


def _images(records: Sequence[Record], side: str) -> list[Record]:
    """Return the rows on one side of the change events."""
    events = (record for record in records if is_change_event(record.payload))
    return [Record(e.payload[side], e.schema.at([side])) for e in events if isinstance(e.payload.get(side), dict)]


def _unwrapped(values: Sequence[bytes]) -> tuple[list[str], Sequence[bytes]]:
    """Return the layers that most values have, and the values inside them."""
    steps: list[str] = []
    while values and len(steps) < _MAX_LAYERS:
        counts = Counter((detect(value) or "").partition(":")[0] for value in values)
        # A value of one line is valid JSON Lines too.
        step = counts.most_common(1)[0][0] or ("lines" if counts["lines"] else "")
        if not step:
            break
        inner: list[bytes] = []
        size = 0
        for value in values:
            with suppress(NoRow):
                pieces = unwrap(value, [step], DEFAULT_LIMIT - size)
                inner += pieces
                size += sum(map(len, pieces))
        steps, values = [*steps, step], inner
    return steps, values


def json_objects(values: Sequence[bytes]) -> list[Record]:
    """Parse the values, and return those that are JSON objects."""
    return _parsed(values, dict)


def _rows(values: Sequence[bytes]) -> tuple[list[Record], bool]:
    """Return the objects that become rows, and whether they come from arrays, as they do in most values."""
    objects = json_objects(values)
    arrays = [each for each in _parsed(values, list) if {item.__class__ for item in each.payload} == {dict}]
    if len(arrays) > len(objects):
        return [Record(item, UNKNOWN) for array in arrays for item in array.payload], True
    return objects, False


def _parsed(values: Sequence[bytes], kind: type) -> list[Record]:
    records = (json_record(value, "") for value in values)
    return [each for each in records if isinstance(each, Record) and isinstance(cast(object, each.payload), kind)]
