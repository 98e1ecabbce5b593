"""The reference conversion of one JSON or plain text value to a declared type.

Vectorized paths must give the same result or fall back to this module.
"""

from __future__ import annotations

import math
import re
from base64 import b64decode
from collections.abc import Callable
from datetime import date
from decimal import Context, InvalidOperation
from decimal import Decimal as Exact
from functools import partial
from typing import Any, TypeVar

import msgspec
import numpy as np
from msgspec import Raw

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
from ratchet.values import jsonb, moments
from ratchet.values.local_times import SkippedTime
from ratchet.values.time_patterns import AmbiguousTime, to_iso
from ratchet.values.unfit import Unfit, excerpt
from ratchet.values.uuids import uuid_of

Cell = None | str | bool | int | float | Exact | date | bytes | list[Any] | dict[str, Any]
"""A value in the form passed to Arrow.

Timestamps are microseconds, times are text, maps are lists of pairs, and JSON is canonical text.
"""

_NUMBER = re.compile(rb"-?[0-9]+(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_INTEGER = re.compile(rb"-?[0-9]{1,30}")
_DECIMAL_TEXT = re.compile(r"[+-]?[0-9]+(\.[0-9]+)?([eE][+-]?[0-9]{1,3})?", re.ASCII)
_INTEGER_TEXT = re.compile(r"[+-]?[0-9]{1,30}", re.ASCII)
_LEADING_ZEROS = re.compile(rb"^\+?(-?)0*(?=[0-9])")
_SPACES = re.compile(r"[ \t\r\n]")
_BASE64 = re.compile(r"(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?")
_ROOM = Context(prec=80)
_BEYOND_SINGLE = Exact(2**128 - 2**103)
"""The smallest magnitude that rounds to infinity as a float32."""
_GREATEST_SINGLE = float(2**128 - 2**104)

members_of = msgspec.json.Decoder(dict[str, Raw]).decode
"""Parses a JSON object into raw members. The last duplicate key wins."""
raw_of = msgspec.json.Decoder(Raw).decode
"""Validates JSON and strips the surrounding whitespace."""
elements_of = msgspec.json.Decoder(list[Raw]).decode
_text_of = msgspec.json.Decoder(str).decode
_double_of = msgspec.json.Decoder(float).decode

NULL = b"null"
TRUE_TEXTS, FALSE_TEXTS = ("true", "t"), ("false", "f")
T = TypeVar("T")


class Cells:
    """Converts individual values. `cut` counts truncated timestamps."""

    def __init__(self) -> None:
        self.cut = 0

    def of_json(self, kind: Type, raw: bytes) -> Cell:
        """Convert a JSON value, which must be valid UTF-8. Raises Unfit if it does not match the type."""
        if raw == NULL:
            return None
        match kind:
            case String():
                return storable(_text_of(raw), kind) if raw[0] == 0x22 else raw.decode()
            case Boolean() if raw in (b"true", b"false"):
                return raw == b"true"
            case Integer() if _INTEGER.fullmatch(raw) and int(raw) in kind:
                return int(raw)
            case Floating() if _NUMBER.fullmatch(raw):
                return _floating(kind, raw)
            case Decimal() if _NUMBER.fullmatch(raw):
                return _decimal(kind, raw.decode())
            case Timestamp(unit, _) if unit is not None and _NUMBER.fullmatch(raw):
                return self._moment(kind, raw.decode(), lambda text: moments.moment_of_number(text, unit))
            case Json(nul_replacement=str(replacement)):
                return jsonb.canonical(jsonb.replace_nul(raw.decode(), replacement))
            case Json():
                return jsonb.canonical(raw.decode())
            case Array(element) if raw[0] == 0x5B:
                return [self._inner(element, bytes(r), f"[{i}]") for i, r in enumerate(elements_of(raw))]
            case Map(value) if raw[0] == 0x7B:
                items = members_of(raw).items()
                return [*{storable(n, kind): self._inner(value, bytes(r), f"[{n!r}]") for n, r in items}.items()]
            case Struct() if raw[0] == 0x7B:
                return self._struct(kind, members_of(raw))
            case _ if raw[0] == 0x22 and _sent_as_text(kind):
                return self._of_string(kind, _text_of(raw), raw)
            case Timestamp() | Date() if kind.patterns:
                return self._of_string(kind, raw.decode(), raw)
            case _:
                raise Unfit(excerpt(raw), kind)

    def of_text(self, kind: Type, sent: bytes, *, base64: bool = False) -> Cell:
        """Convert plain text, such as a key or a header. Raises Unfit if it does not match the type.

        A binary column receives the bytes unchanged, or decoded if `base64` is set.
        """
        if isinstance(kind, Binary) and not base64:
            return sent
        try:
            text = sent.decode()
        except UnicodeDecodeError:
            raise Unfit(f"{excerpt(sent)}, which is not UTF-8", kind) from None
        match kind:
            case String():
                return storable(text, kind)
            case Integer() if _INTEGER_TEXT.fullmatch(text) and int(text) in kind:
                return int(text)
            case Floating() if _DECIMAL_TEXT.fullmatch(text):
                return _floating(kind, _LEADING_ZEROS.sub(rb"\1", sent))
            case Timestamp(unit, _) if unit is not None and _DECIMAL_TEXT.fullmatch(text):
                return self._moment(kind, text, lambda number: moments.moment_of_number(number, unit))
            case Boolean() if text.lower() in TRUE_TEXTS + FALSE_TEXTS:
                return text.lower() in TRUE_TEXTS
            case Json() | Array() | Map() | Struct():
                return self.of_json(kind, _checked(kind, sent))
            case _ if _sent_as_text(kind):
                return self._of_string(kind, text, sent)
            case _:
                raise Unfit(excerpt(sent), kind)

    def _of_string(self, kind: Type, text: str, raw: bytes) -> Cell:
        match kind:
            case Decimal() if _DECIMAL_TEXT.fullmatch(text):
                return _decimal(kind, text)
            case Timestamp(zone=zone):
                return self._moment(kind, text, partial(_by_patterns, kind, lambda iso: moments.moment(iso, zone)))
            case Time():
                return self._moment(kind, text, moments.time_of_day)
            case Date():
                return _tried(partial(_by_patterns, kind, moments.day), text, kind)
            case Uuid() if (uuid := uuid_of(text)) is not None:
                return uuid
            case Binary():
                return _tried(_bytes_of, text, kind)
            case _:
                raise Unfit(excerpt(raw), kind)

    def _moment(self, kind: Timestamp | Time, text: str, read: Callable[[str], tuple[T, bool]]) -> T:
        found, cut = _tried(read, text, kind)
        if cut and isinstance(kind, Timestamp) and kind.strict:
            raise Unfit(excerpt(text), f"{kind}, with no digits beyond microseconds")
        self.cut += cut
        return found

    def _inner(self, kind: Type, raw: bytes, step: str) -> Cell:
        try:
            return self.of_json(kind, raw)
        except Unfit as unfit:
            raise unfit.within(step) from None

    def _struct(self, kind: Struct, given: dict[str, Raw]) -> dict[str, Cell]:
        found: dict[str, Cell] = {}
        for member in kind.members:
            raw = bytes(given[member.name]) if member.name in given else None
            cell = None if raw is None else self._inner(member.type, raw, f".{member.name}")
            if cell is None and not member.nullable:
                raise Unfit("nothing" if raw is None else "null", f"{member.type} not null", f".{member.name}")
            found[member.name] = cell
        return found


def ties(doubles: np.ndarray[Any, np.dtype[np.float64]]) -> np.ndarray[Any, np.dtype[np.bool_]]:
    """Mark doubles that overflow float32 or lie halfway between two. Rounding them needs the original digits."""
    with np.errstate(over="ignore", invalid="ignore"):
        near = doubles.astype(np.float32)
        wide = near.astype(np.float64)
        toward = np.where(doubles > wide, np.float32(np.inf), np.float32(-np.inf)).astype(np.float32)
        other = np.nextafter(near, toward).astype(np.float64)
        return np.isinf(wide) | ((doubles != wide) & (np.abs(doubles - wide) == np.abs(doubles - other)))


def storable(text: str, kind: String | Json | Map) -> str:
    """Return the text without U+0000. Raises Unfit if the format has no replacement for it."""
    if "\x00" not in text:
        return text
    if kind.nul_replacement is None:
        raise Unfit("text with U+0000", kind)
    return text.replace("\x00", kind.nul_replacement)


def can_be_empty(kind: Type) -> bool:
    """Return whether an empty text is a value of the type, which `empty_as_null` therefore keeps."""
    return isinstance(kind, String | Binary | Json)


def unfit_time(found: str, kind: Type, error: Exception) -> Unfit:
    """Return the error for a value whose conversion has raised `error`."""
    if isinstance(error, SkippedTime) and isinstance(kind, Timestamp) and kind.zone:
        found = f"{found}, which a clock change skips in {kind.zone.name}"
    if isinstance(error, AmbiguousTime):
        found = f"{found}, which time_patterns read in several ways"
    return Unfit(found, kind)


def _by_patterns(kind: Timestamp | Date, read: Callable[[str], T], text: str) -> T:
    """Read ISO 8601, or else one of the format's patterns. The scanners leave the latter to this module."""
    try:
        return read(text)
    except ValueError:
        if not kind.patterns:
            raise
    return read(to_iso(text, kind.patterns, is_date=isinstance(kind, Date)))


def _sent_as_text(kind: Type) -> bool:
    """Return whether the type is parsed from a JSON string."""
    return isinstance(kind, Decimal | Date | Time | Uuid | Binary) or (
        isinstance(kind, Timestamp) and kind.unit is None
    )


def _checked(kind: Type, sent: bytes) -> bytes:
    """Strip the whitespace around JSON. Raises Unfit if it is invalid."""
    try:
        return bytes(raw_of(sent))
    except (msgspec.DecodeError, RecursionError):
        raise Unfit(excerpt(sent), kind) from None


def _tried(read: Callable[[str], T], text: str, kind: Type) -> T:
    try:
        return read(text)
    except (ValueError, OverflowError) as error:
        raise unfit_time(f'"{excerpt(text)}"' if _sent_as_text(kind) else excerpt(text), kind, error) from None


def _bytes_of(text: str) -> bytes:
    """Decode padded base64, ignoring whitespace."""
    bare = _SPACES.sub("", text)
    if not _BASE64.fullmatch(bare):
        # Python's own validation accepts excess padding.
        raise ValueError(text)
    return b64decode(bare)


def _floating(kind: Floating, raw: bytes) -> float:
    """Return the float nearest to the original digits, avoiding double rounding."""
    try:
        double = _double_of(raw)
    except msgspec.ValidationError:
        raise Unfit(excerpt(raw), f"a finite {kind}") from None
    if kind.bits == 64:
        return double
    if not ties(np.array([double]))[0]:
        return double
    exact = Exact(raw.decode())
    if abs(exact) >= _BEYOND_SINGLE:
        raise Unfit(excerpt(raw), f"a finite {kind}")
    if abs(double) >= _GREATEST_SINGLE:
        return math.copysign(_GREATEST_SINGLE, double)
    if exact == Exact(double):
        return double
    # Break the tie by moving one double toward the exact value.
    return float(np.nextafter(double, math.inf if exact > Exact(double) else -math.inf))


def _decimal(kind: Decimal, text: str) -> Exact:
    """Parse a decimal. Raises Unfit if it needs rounding or exceeds the precision."""
    try:
        exact = Exact(text)
    except InvalidOperation:
        raise Unfit(excerpt(text), kind) from None
    if not exact:
        return Exact(0)
    _, digits, exponent = exact.as_tuple()
    last = int(exponent)
    for digit in reversed(digits):
        if digit:
            break
        last += 1
    if -last > kind.scale or exact.adjusted() >= kind.precision - kind.scale:
        raise Unfit(excerpt(text), kind)
    return exact.quantize(Exact(1).scaleb(-kind.scale), context=_ROOM)
