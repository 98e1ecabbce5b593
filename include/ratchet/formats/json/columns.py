"""Conversion of scanned JSON fields to Arrow columns, with the same results as `Cells.of_json`.

Importing this module loads or compiles machine code.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from ratchet.formats.cells import Cells, ties
from ratchet.formats.columnar.arrays import Data, Rows, Vector, convert_each
from ratchet.formats.columnar.local_times import lacks_zone, to_instants
from ratchet.formats.columnar.scan import gather_binary
from ratchet.formats.columnar.text import parse_times, parse_uuids
from ratchet.formats.json import scalars, scanner
from ratchet.formats.json.keys import KeyTree, Spans
from ratchet.formats.json.scalars import DECLINED, LONG, TRUNCATED, VALID
from ratchet.spec.types import (
    Array,
    Binary,
    Boolean,
    Date,
    Decimal,
    Floating,
    Integer,
    Json,
    Map,
    String,
    Struct,
    Time,
    Timestamp,
    Type,
    Uuid,
)
from ratchet.values.arrow import arrow_type
from ratchet.values.byte_arrays import to_buffer
from ratchet.values.time_patterns import substitution

States = NDArray[np.uint8]
Offsets = NDArray[np.int32]

_NONE: Rows = np.empty(0, np.int64)
_MEMBER_DEPTH = 500
"""A struct with deeper content is declined."""
_SCALES = {"seconds": 6, "millis": 3, "micros": 0, "nanos": -3}
_INTEGERS = {16: np.int16, 32: np.int32, 64: np.int64}


def is_compiled(kind: Type) -> bool:
    """Return whether the type is converted without a Python object for each cell."""
    if isinstance(kind, Array):
        return is_compiled(kind.element)
    if isinstance(kind, Map):
        return is_compiled(kind.value)
    if isinstance(kind, Struct):
        return all(is_compiled(member.type) for member in kind.members)
    return not _has_patterns(kind)


def _has_patterns(kind: Type) -> bool:
    return isinstance(kind, Timestamp | Date) and bool(kind.patterns)


def convert(kind: Type, data: Data, spans: Spans, quoted_numbers: bool) -> Vector:
    """Convert the valid JSON values in `spans` to a column, declining those that may not fit the type."""
    match kind:
        case Integer() | Floating() | Timestamp(str()):
            if quoted_numbers:
                # Another column may read the same field.
                spans = spans.copy()
                scanner.unquote_numbers(data, spans)
            return _numbers(kind, data, spans)
        case String() | Decimal() | Timestamp() | Date() | Binary() | Uuid() | Time() if not _has_patterns(kind):
            return _texts(kind, data, spans)
        case Boolean():
            states, values = np.zeros(len(spans), np.uint8), np.zeros(len(spans), np.uint8)
            valid = scalars.booleans(data, spans, states, values)
            return _vector(kind, states, valid, np.packbits(values, bitorder="little"))
        case Json():
            # Pipelines without such a column need not load or compile it.
            from ratchet.formats.json.jsonb_writer import canonical_spans

            return canonical_spans(data, spans)
        case Map():
            return _maps(kind, data, spans, quoted_numbers)
        case Array():
            return _arrays(kind, data, spans, quoted_numbers)
        case Struct():
            return _structs(kind, data, spans, quoted_numbers)
        case Timestamp() | Date() if vector := _rewritten_times(kind, data, spans):
            return vector
        case _:
            cells = _raw(data, spans).to_pylist()
            return convert_each(kind, cells, Cells(), Cells.of_json)


def split(data: Data, spans: Spans, *, of_rows: bool) -> tuple[States, Offsets, Spans, int]:
    """Return the arrays' states, their list offsets, the spans of their elements and the number of valid arrays."""
    states, offsets = np.zeros(len(spans), np.uint8), np.zeros(len(spans) + 1, np.int32)
    elements = np.empty((scanner.max_elements(data, spans), 2), np.int32)
    valid = scanner.split_arrays(data, spans, states, offsets, elements, of_rows)
    return states, offsets, elements[: offsets[-1]], valid


def _numbers(kind: Integer | Floating | Timestamp, data: Data, spans: Spans) -> Vector:
    states = np.zeros(len(spans), np.uint8)
    if isinstance(kind, Floating):
        return _floats(kind, data, spans, states)
    values = np.zeros(len(spans), np.int64)
    if isinstance(kind, Integer):
        valid = scalars.integers(data, spans, states, values, 2 ** (kind.bits - 1) - 1)
        return _vector(kind, states, valid, values.astype(_INTEGERS[kind.bits], copy=False))
    assert kind.unit is not None
    return _vector(kind, states, scalars.epochs(data, spans, states, values, _SCALES[kind.unit]), values)


def _floats(kind: Floating, data: Data, spans: Spans, states: States) -> Vector:
    values = np.zeros(len(spans), np.float64)
    valid = scalars.doubles(data, spans, states, values)
    if valid < len(spans) and len(long := (states == LONG).nonzero()[0]):
        try:
            values[long] = _raw(data, spans[long]).view(pa.string()).cast(pa.float64()).to_numpy()
            states[long] = np.where(np.isinf(values[long]), DECLINED, VALID)
        except pa.ArrowInvalid:
            states[long] = DECLINED
    if kind.bits == 32:
        doubtful = ties(values)
        states[doubtful], values[doubtful] = DECLINED, 0
        values = values.astype(np.float32)
    return _vector(kind, states, int(np.count_nonzero(states == VALID)), values)


def _texts(kind: Type, data: Data, spans: Spans) -> Vector:
    """Convert a type that is sent as a JSON string."""
    count = len(spans)
    states, offsets = np.zeros(count, np.uint8), np.zeros(count + 1, np.int32)
    text = np.empty(scanner.total_length(spans), np.uint8)
    valid = scanner.unescape(data, spans, states, offsets, text, not isinstance(kind, String | Decimal))
    match kind:
        case String():
            return _vector(kind, states, valid, offsets, text[: offsets[-1]])
        case Decimal(precision, scale):
            values = np.zeros((count, 2), np.uint64)
            return _vector(kind, states, scalars.decimals(text, offsets, states, values, precision, scale), values)
        case Timestamp():
            values = np.zeros(count, np.int64)
            result = _vector(kind, states, scalars.timestamps(text, offsets, states, values), values)
            if kind.zone is None:
                return result
            texts = pa.Array.from_buffers(pa.binary(), count, [None, pa.py_buffer(offsets), pa.py_buffer(text)])
            return to_instants(result, kind.zone, lacks_zone(texts))
        case Date():
            values = np.zeros(count, np.int32)
            return _vector(kind, states, scalars.dates(text, offsets, states, values), values)
        case Binary():
            valid = scalars.binaries(text, offsets, states)
            return _vector(kind, states, valid, offsets, text[: offsets[-1]])
        case _:
            strings = _vector(String(), states, valid, offsets, text[: offsets[-1]])
            result = (parse_uuids if isinstance(kind, Uuid) else parse_times)(strings.array)
            return Vector(result.array, np.concatenate([strings.declined, result.declined]), result.cut)


def _rewritten_times(kind: Timestamp | Date, data: Data, spans: Spans) -> Vector | None:
    """Convert times by rewriting their layout to ISO 8601, or return None if that fails for more than a tenth."""
    if not (rule := substitution(kind.patterns, is_date=isinstance(kind, Date))):
        return None
    expression, replacement = rule
    texts = pc.replace_substring_regex(_raw(data, spans).fill_null(b""), f'^"{expression}"$', f'"{replacement}"')
    buffer, offsets = to_buffer(texts.cast(pa.large_binary()))
    vector = _texts(kind, buffer, np.column_stack([offsets[:-1], offsets[1:]]).astype(np.int32))
    return vector if 10 * len(vector.declined) <= len(spans) else None


def _arrays(kind: Array, data: Data, spans: Spans, quoted_numbers: bool) -> Vector:
    states, offsets, element_spans, valid = split(data, spans, of_rows=False)
    elements = convert(kind.element, data, element_spans, quoted_numbers)
    return _lists(kind, states, valid, offsets, elements)


def _maps(kind: Map, data: Data, spans: Spans, quoted_numbers: bool) -> Vector:
    states, offsets = np.zeros(len(spans), np.uint8), np.zeros(len(spans) + 1, np.int32)
    key_spans, value_spans = np.empty((2, scanner.max_elements(data, spans), 2), np.int32)
    valid = scanner.split_objects(data, spans, states, offsets, key_spans, value_spans)
    keys = _texts(String(), data, key_spans[: offsets[-1]])
    values = convert(kind.value, data, value_spans[: offsets[-1]], quoted_numbers)
    names = keys.array.fill_null("")
    # An object with a duplicate key is declined.
    rows = np.repeat(np.arange(len(spans)), np.diff(offsets))
    pairs = np.sort(rows << 32 | names.dictionary_encode().indices.to_numpy())
    duplicates = np.flatnonzero(pairs[1:] == pairs[:-1])
    entries = pa.StructArray.from_arrays([names, values.array], fields=list(arrow_type(kind).field(0).type))
    declined = np.concatenate([keys.declined, values.declined, duplicates])
    return _lists(kind, states, valid, offsets, Vector(entries, declined, values.cut))


def _lists(kind: Array | Map, states: States, valid: int, offsets: Offsets, elements: Vector) -> Vector:
    lists = _vector(kind, states, valid, offsets, children=[elements.array])
    declined, cut = (offsets.searchsorted(rows, "right") - 1 for rows in (elements.declined, elements.cut))
    return Vector(lists.array, np.concatenate([lists.declined, declined]), cut)


def _structs(kind: Struct, data: Data, spans: Spans, quoted_numbers: bool) -> Vector:
    # The scan fails for a missing field and for null too, and then finds no members.
    fields, failed = _members_of(kind).locate(data, spans)
    sent = (spans[:, 1] > spans[:, 0]).nonzero()[0]
    declined = [sent[failed[sent] & (data[spans[sent, 0]] != ord("n"))]]
    children: list[pa.Array] = []
    cut = [_NONE]
    for member, cells in zip(kind.members, fields, strict=True):
        vector = convert(member.type, data, cells, quoted_numbers)
        children.append(vector.array)
        declined.append(vector.declined)
        cut.append(vector.cut)
        if not member.nullable and vector.array.null_count:
            declined.append((vector.array.is_null().to_numpy(zero_copy_only=False) & ~failed).nonzero()[0])
    array = pa.StructArray.from_arrays(children, fields=list(arrow_type(kind)), mask=pa.array(failed))
    return Vector(array, np.concatenate(declined), np.concatenate(cut))


@lru_cache(maxsize=256)
def _members_of(kind: Struct) -> KeyTree:
    return KeyTree([(member.name,) for member in kind.members], _MEMBER_DEPTH)


def _raw(data: Data, spans: Spans) -> pa.Array:
    """Return the bytes in each span, or null for a missing field."""
    starts = spans[:, 0].astype(np.int64)
    lengths = spans[:, 1] - starts
    return gather_binary(starts, lengths, lengths == 0, data)


def _vector(
    kind: Type, states: States, valid: int, *buffers: NDArray[Any], children: list[pa.Array] | None = None
) -> Vector:
    """Wrap a converter's buffers as a column. `valid` is the number of cells in the state VALID."""
    validity, declined, cut = None, _NONE, _NONE
    if valid < len(states):
        declined = (states == DECLINED).nonzero()[0]
        if isinstance(kind, Timestamp):
            cut = (states == TRUNCATED).nonzero()[0]
            declined = np.concatenate([declined, cut]) if kind.strict else declined
        validity = pa.py_buffer(np.packbits(states >= VALID, bitorder="little"))
    nulls = len(states) - valid - len(cut)
    wrapped = [validity, *map(pa.py_buffer, buffers)]
    return Vector(pa.Array.from_buffers(arrow_type(kind), len(states), wrapped, nulls, 0, children), declined, cut)
