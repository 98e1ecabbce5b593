"""Detection of a topic's format and columns from sample records, for `ratchet init`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, cast

import msgspec

from ratchet.errors import SpecError
from ratchet.formats.connect.columns import Record
from ratchet.formats.connect.inference import column_type
from ratchet.formats.connect.producers import is_change_event, other_producer
from ratchet.formats.connect.records import json_record
from ratchet.formats.connect.schema import UNKNOWN
from ratchet.formats.json.paths import path_of
from ratchet.formats.port import NoRow
from ratchet.formats.wrappers import detect, unwrap
from ratchet.operate.scaffold import infer_columns
from ratchet.spec.columns import parse_columns
from ratchet.spec.unwrap import DEFAULT_LIMIT, FRAMINGS

_MAX_LAYERS = 5
_NO_SCHEMA = (
    "The events have no schema. Check the types: decimals look like strings, and dates and times like integers."
)
_encode = msgspec.json.Encoder(decimal_format="number").encode


@dataclass(frozen=True)
class Suggestion:
    """A format with its arguments. `key` has the columns of the Kafka key if the values are change events."""

    columns: str | None = None
    format: str = "Json"
    arguments: Mapping[str, object] = field(default_factory=dict[str, object])
    notes: tuple[str, ...] = ()
    key: str | None = None


def suggest(keys: Sequence[bytes], values: Sequence[bytes], columns: str | None, sink: str | None) -> Suggestion:
    """Suggest a format for these records that agrees with the columns and the sink, if the user chose them."""
    steps, values = _unwrapped(values)
    records = _objects(values)
    if not records:
        framed = any(step in FRAMINGS for step in steps)
        note = "The values have a schema header and are not JSON. Use --registry, or declare Avro or Protobuf by hand."
        return Suggestion(columns, notes=(note,) if framed else ())
    arguments: dict[str, object] = {"unwrap": steps} if steps else {}
    producers = dict.fromkeys(filter(None, (other_producer(record.payload) for record in records)))
    notes = tuple(f"The sample has {name}: {remedy}." for name, remedy in producers)
    has_schema = all(record.schema is not UNKNOWN for record in records)
    chosen = {str(column.source).partition(".")[0] for column in parse_columns(columns)} if columns else set[str]()
    if "payload" in chosen and has_schema:
        return Suggestion(columns, "Json", arguments, notes)
    if all(is_change_event(record.payload) for record in records):
        rows = [Record(r.payload["after"], r.schema.at(["after"])) for r in records if _has_row(r.payload)]
        if rows and sink in (None, "upsert") and chosen.isdisjoint(("before", "after", "op")):
            notes += () if has_schema else (_NO_SCHEMA,)
            return Suggestion(columns or _columns(rows), "Debezium", arguments, notes, _columns(_objects(keys)))
    if all("__deleted" in record.payload for record in records) and "__deleted" not in chosen:
        notes += ('These are flattened change events. To apply deletions, use KafkaConnect(…, deleted="__deleted").',)
    return Suggestion(columns or _columns(records), "KafkaConnect" if has_schema else "Json", arguments, notes)


def _has_row(event: Mapping[str, Any]) -> bool:
    return isinstance(event.get("after"), dict)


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


def _objects(values: Sequence[bytes]) -> list[Record]:
    records = (json_record(value, "") for value in values)
    return [each for each in records if isinstance(each, Record) and isinstance(cast(object, each.payload), dict)]


def _columns(records: Sequence[Record]) -> str | None:
    """Return a column for each field. Its type comes from the schema if there is one, and otherwise from its values."""
    try:
        columns = parse_columns(infer_columns(_encode(record.payload) for record in records))
    except SpecError:
        return None
    types = {name: column_type(schema) for record in records for name, schema in record.schema.fields.items()}
    return ", ".join(str(replace(column, type=types.get(path_of(column)[0], column.type))) for column in columns)
