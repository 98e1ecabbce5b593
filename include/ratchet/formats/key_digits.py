"""Notes the nanoseconds that time columns drop from Kafka keys, so that a commit can tell the keys apart.

Writers keep only the last row of a key, so collisions within a task are found here. `protocol.key_collisions` finds the
others.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from functools import cached_property
from hashlib import blake2b
from typing import Any

import numpy as np
import pyarrow as pa

from ratchet.errors import SpecError
from ratchet.spec import types
from ratchet.spec.key_rule import truncating_columns
from ratchet.spec.source import Topic
from ratchet.values.key_digits import UNKNOWN, Entry, differ, pack
from ratchet.values.sightings import Kind, Point, Sightings, Sign, Span, add

KeyReader = Callable[[pa.RecordBatch], Mapping[str, pa.Array]]
"""Returns the key columns of a batch, with null for an invalid key."""
_EXACT_TYPES = (types.Json(), types.String(), types.BIGINT)
"""Each format keeps the nanoseconds of a time in one of these."""
_CLOCK = re.compile(r"\d\d:\d\d(?::\d\d[.,]\d{6}(\d{1,3}))?")
_DAY_NANOS = 86_400 * 10**9
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class KeyDigits:
    """Follows the keys of one task. Until a key is truncated, it does no work for each row."""

    def __init__(self, topic: Topic, reader_of: Callable[[Topic], KeyReader]):
        self._topic, self._reader_of = topic, reader_of
        self._times = sorted(column.name for column in truncating_columns(topic))
        self._key = ["_partition", *(column.name for column in topic.key_columns)]
        self._waiting: list[pa.RecordBatch] = []
        self._last: dict[bytes, tuple[Entry, bool]] = {}
        """The last entry of each truncated key, and whether it was a deletion."""

    def sightings(self, batch: pa.RecordBatch, rows: pa.RecordBatch, *, is_truncated: bool) -> Sightings:
        """Return the signs of a batch of records and its decoded rows."""
        rows = rows.select([*self._key, "_offset", *["_deleted"] * self._topic.deletes])
        partitions, offsets = (batch.column(name).to_numpy() for name in ("_partition", "_offset"))
        result: Sightings = {}
        for partition in np.unique(partitions).tolist():
            own = offsets[partitions == partition]
            add(result, _sighting(Sign(Kind.KEY_DIGITS), partition, int(own.min()), int(own.max())))
        if not (is_truncated or self._last):
            self._waiting.append(rows)
            return result
        for earlier in self._waiting:
            self._follow(earlier, None)
        self._waiting.clear()
        add(result, self._follow(rows, batch if is_truncated else None))
        return result

    def _follow(self, rows: pa.RecordBatch, truncated: pa.RecordBatch | None) -> Sightings:
        result: Sightings = {}
        entries: dict[int, list[Entry]] = {}
        decoded = rows.to_pylist()
        numbers = [0] * len(decoded) if truncated is None else self._digits(truncated, decoded)
        for row, digits in zip(decoded, numbers, strict=True):
            key = blake2b(repr([row[name] for name in self._key]).encode(), digest_size=16).digest()
            partition, entry = row["_partition"], Entry(row["_offset"], digits)
            previous, is_deleted = self._last.get(key, (entry, True))
            is_other = differ(previous.digits, digits)
            if is_other and not is_deleted and not result:
                sign = Sign(Kind.KEY_COLLISION, str(entry.offset))
                result = _sighting(sign, partition, previous.offset, entry.offset)
            entry = Entry(entry.offset, digits, is_other or previous.replaces)
            self._last[key] = entry, row.get("_deleted", False)
            if digits or entry.replaces:
                entries.setdefault(partition, []).append(entry)
        for partition, own in entries.items():
            add(result, _sighting(Sign(Kind.KEY_DIGITS, pack(own)), partition, min(own).offset, max(own).offset))
        return result

    def _digits(self, batch: pa.RecordBatch, rows: list[dict[str, Any]]) -> list[int]:
        """Decode the keys again with types that lose nothing."""
        positions = zip(batch.column("_partition").to_pylist(), batch.column("_offset").to_pylist(), strict=True)
        indexes, result = {position: index for index, position in enumerate(positions)}, [UNKNOWN] * len(rows)
        for read in (each for each in self._readers if UNKNOWN in result):
            exact = {name: array.to_pylist() for name, array in read(batch).items() if name in self._times}
            for number, row in enumerate(rows):
                index = indexes[row["_partition"], row["_offset"]]
                parts = [_dropped(exact[name][index], row[name]) for name in self._times]
                if UNKNOWN not in parts:
                    result[number] = sum(part * 1000**place for place, part in enumerate(parts)) % 2**63
        return result

    @cached_property
    def _readers(self) -> list[KeyReader]:
        readers: list[KeyReader] = []
        key = self._topic.key
        assert key is not None, "it has columns"
        for columns in self._exact_columns():
            # A format with a schema rejects the types that do not fit it.
            with suppress(SpecError, ValueError):
                exact = columns if isinstance(key, str) else type(key).model_validate(dict(key) | {"columns": columns})
                readers.append(self._reader_of(self._topic.model_copy(update={"key": exact})))
        return readers

    def _exact_columns(self) -> Iterator[str]:
        for kind in _EXACT_TYPES:
            yield ", ".join(str(replace(c, type=kind) if c.name in self._times else c) for c in self._topic.key_columns)


def _sighting(sign: Sign, partition: int, first: int, last: int) -> Sightings:
    return {sign: {partition: Span(Point(0, first), Point(0, last))}}


def _dropped(exact: object, truncated: datetime | str | None) -> int:
    """Return the nanoseconds that a timestamp or time of day has lost, given its exact text or number."""
    if truncated is None:
        return 0
    if clock := _CLOCK.search(str(exact)):
        return int((clock[1] or "").ljust(3, "0"))
    is_timestamp = isinstance(truncated, datetime)
    with suppress(ArithmeticError, ValueError):
        if isinstance(truncated, str):
            truncated = datetime.combine(_EPOCH, time.fromisoformat(truncated), UTC)
        number, kept = Decimal(str(exact).strip('"')), (truncated - _EPOCH) // timedelta(microseconds=1) * 1000
        for nanos_per_unit in (1, 10**3, 10**6, 10**9):
            rest = number * nanos_per_unit - kept
            if is_timestamp and abs(rest) < _DAY_NANOS:
                # A local time differs from its instant by whole seconds.
                rest = (rest + _DAY_NANOS) % 10**9
            if 0 <= rest < 1000:
                return int(rest)
    return UNKNOWN
