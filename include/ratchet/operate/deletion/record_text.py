"""Finds a value in the bytes of records, also where it is escaped, encoded or compressed."""

# PyArrow has no type annotations.
# pyright: reportUnknownMemberType=false, reportUnknownParameterType=false, reportUnknownLambdaType=false
# pyright: reportUnknownArgumentType=false, reportUnknownVariableType=false

from __future__ import annotations

import re
import zlib
from base64 import b64decode
from collections.abc import Iterator
from contextlib import suppress
from itertools import takewhile

import numpy as np
import pyarrow as pa  # pyright: ignore[reportMissingTypeStubs]
import pyarrow.compute as pc

from ratchet.formats.columnar.arrays import Rows
from ratchet.formats.port import NoRow
from ratchet.formats.wrappers import unwrap
from ratchet.operate.deletion.record_conditions import Conditions
from ratchet.operate.deletion.record_matcher import mask_of
from ratchet.spec.source import DeclaredFormat, Topic
from ratchet.spec.unwrap import DEFAULT_LIMIT

_DISTINCTIVE_BYTES = 5
"""A shorter value occurs in other records by chance."""
_SEARCHED_CHARACTERS = 500
"""Only the start of a longer value is searched for, because the size of a pattern is limited."""
_SHORT_ESCAPES = dict(zip('"/\\\b\f\n\r\t', '"/\\bfnrt', strict=True))
_LAYER = r"\x1f\x8b\x08|(?:eyJ|H4sI)[A-Za-z0-9+/]{8,}"
"""The start of gzip data, or the base64 form of a JSON object or of gzip data."""
_DEPTH = 3
_BATCH_BYTES = 16 * 2**20


def mentions(records: pa.RecordBatch, conditions: Conditions, source: Topic | None) -> Rows:
    """Mark the records that contain the longest value of the conditions, unless it is too short to be distinctive."""
    text = max(conditions.texts, key=len)
    if len(text) < _DISTINCTIVE_BYTES:
        return np.zeros(len(records), bool)
    return _search(records, _spellings(text), source)


def assignments(records: pa.RecordBatch, conditions: Conditions, source: Topic | None) -> Rows:
    """Mark the records in which each value follows the name of its field, as in `"customer_id": 17`."""
    result = np.ones(len(records), bool)
    for path, value in conditions.fields.items():
        name, text = (_spellings(each.encode(errors="surrogateescape")) for each in (path.rpartition(".")[2], value))
        result &= _search(records, rf"\b{name}[\\\"'\s]*[:=][\\\"'\s]*{text}(?:\W|$)", source)
    return result


def _spellings(text: bytes) -> str:
    """Return a pattern for the text with any of its characters escaped as in JSON, CSV or a URL."""
    return "".join(map(_character_pattern, text.decode(errors="surrogateescape")[:_SEARCHED_CHARACTERS]))


def _character_pattern(character: str) -> str:
    encoded = character.encode(errors="surrogateescape")
    literal = "".join(f"\\x{byte:02x}" for byte in encoded)
    if encoded.isalnum():
        return literal
    # Each level of JSON inside a string adds backslashes.
    units = character.encode("utf-16-be", "surrogatepass").hex(" ", 2).split()
    forms = [literal, "".join(rf"\\+u(?i:{unit})" for unit in units), "".join(f"%(?i:{byte:02x})" for byte in encoded)]
    if character in _SHORT_ESCAPES:
        forms.append(rf"\\+\x{ord(_SHORT_ESCAPES[character]):02x}")
    if character == '"':
        forms.append('""')
    return f"(?:{'|'.join(forms)})"


def _search(records: pa.RecordBatch, pattern: str, source: Topic | None) -> Rows:
    key, value = (source.key, source.value) if source else (None, None)
    result = _contains(records.column("_key"), pattern, key) | _contains(records.column("_value"), pattern, value)
    headers = records.column("_headers")
    in_header = _contains(pc.struct_field(pc.list_flatten(headers), "value"), pattern, None)
    result[pc.list_parent_indices(headers).to_numpy()[in_header]] = True
    return result


def _contains(values: pa.Array, pattern: str, declared: object) -> Rows:
    steps, limit = (declared.unwrap, declared.unwrap_limit) if isinstance(declared, DeclaredFormat) else ((), 0)
    result = mask_of(pc.match_substring_regex(values, pattern))
    is_wrapped = mask_of(values.is_valid() if steps else pc.match_substring_regex(values, _LAYER))
    owners, contents, size = list[int](), list[bytes](), 0

    def flush() -> None:
        is_match = mask_of(pc.match_substring_regex(pa.array(contents, pa.large_binary()), pattern))
        result[np.array(owners, np.int64)[is_match]] = True
        owners.clear()
        contents.clear()

    for index in np.flatnonzero(is_wrapped & ~result).tolist():
        for content in _contents(values[index].as_py(), steps, max(limit, DEFAULT_LIMIT)):
            owners.append(index)
            contents.append(content)
            if (size := size + len(content)) >= _BATCH_BYTES:
                flush()
                size = 0
    flush()
    return result


def _contents(value: bytes, steps: tuple[str, ...], limit: int) -> Iterator[bytes]:
    """Remove the declared layers as far as the value has them, and then any that can be recognized."""
    pieces, room = [value], limit
    with suppress(NoRow):
        for step in steps:
            pieces = [inner for piece in pieces for inner in unwrap(piece, [step], limit // len(pieces))]

    def has_room(content: bytes) -> bool:
        nonlocal room
        room -= len(content)
        return room + len(content) > 0

    yield from pieces
    yield from takewhile(has_room, (inner for piece in pieces for inner in _recognized(piece, limit, _DEPTH)))


def _recognized(value: bytes, limit: int, depth: int) -> Iterator[bytes]:
    """Yield the contents of the gzip data and base64 text anywhere in a value, even if they are truncated."""
    for match in re.finditer(_LAYER.encode(), value) if depth else ():
        if match[0].isascii():
            content = b64decode(match[0][: -1 if len(match[0]) % 4 == 1 else None] + b"==")
        else:
            try:
                content = zlib.decompressobj(zlib.MAX_WBITS | 16).decompress(memoryview(value)[match.start() :], limit)
            except zlib.error:
                continue
        yield content
        yield from _recognized(content, limit, depth - 1)
