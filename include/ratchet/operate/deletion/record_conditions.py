"""Parses the conditions of an erasure of kept records. No error quotes a value."""

# PyArrow has no type annotations.
# pyright: reportUnknownMemberType=false, reportUnknownParameterType=false, reportUnknownLambdaType=false
# pyright: reportUnknownArgumentType=false, reportUnknownVariableType=false

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import product

import numpy as np
import pyarrow as pa  # pyright: ignore[reportMissingTypeStubs]
import pyarrow.compute as pc

from ratchet.errors import SettingsError
from ratchet.formats.columnar import text
from ratchet.ledger.topics import PER_TOPIC, Topics
from ratchet.spec.columns import TXN_TIME, Column
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.source import Topic
from ratchet.spec.types import BINARY, Struct, Type, is_scalar

_KEY, _TOPIC, _PARTITION, _OFFSET, _TXID = _RESERVED = "_key", "_topic", "_partition", "_offset", "_txid"
_NUMBER = "[0-9]{1,18}"
_ALL_TXIDS = range(1, 2**62)


@dataclass(frozen=True, repr=False)
class Conditions:
    """A record matches if it meets all conditions. `fields` maps column names or struct paths to values."""

    fields: Mapping[str, str] = field(default_factory=dict[str, str])
    key: bytes | None = None
    topics: tuple[str, ...] = ()
    partition: int | None = None
    offset: int | None = None
    txids: range = _ALL_TXIDS

    @classmethod
    def parse(
        cls, spec: Pipeline, topics: Topics, given: Mapping[str, str], sources: Mapping[str, Topic]
    ) -> Conditions:
        """Raises SettingsError if a condition is invalid, or if they identify no record."""
        result = cls(
            {name: value for name, value in given.items() if name not in _RESERVED},
            _bytes(_KEY, given[_KEY]) if _KEY in given else None,
            tuple(given[_TOPIC].split(",")) if _TOPIC in given else (),
            _number(given, _PARTITION),
            _number(given, _OFFSET),
            _txids(given[_TXID]) if _TXID in given else _ALL_TXIDS,
        )
        if empty := [name for name, value in given.items() if not value]:
            raise SettingsError(f"{spec.name}: the value of {empty[0]} is empty. Give the value to match.")
        if unknown := set(result.topics) - set(topics.names):
            raise SettingsError(f"{spec.name}: the pipeline reads {topics.title}, not {min(unknown)!r}")
        if result.offset is not None and (result.partition is None or len(result.topics or topics) > 1):
            raise SettingsError(
                f"{spec.name}: the position is ambiguous. Give {_OFFSET}, {_PARTITION} and one {_TOPIC}."
            )
        if not result.fields and result.key is None and result.offset is None:
            raise SettingsError(f"{spec.name}: the conditions identify no record. Add a column, {_KEY} or {_OFFSET}.")
        selected = [sources[name] for name in result.topics or topics.names if name in sources]
        for column in (each for source in selected for each in source.columns if each.name in result.fields):
            if column.source == TXN_TIME:
                raise SettingsError(
                    f"{spec.name}: column {column.name} has the transaction's time, which is not part of a record. "
                    f"Select transactions with {_TXID} instead."
                )
        if result.fields and not [values for source in selected if (values := result.values_in(source.columns))]:
            names = ", ".join(dict.fromkeys(column.name for source in selected for column in source.columns))
            columns = f"source columns ({names}), " if names else ""
            raise SettingsError(
                f"{spec.name}: no topic declares {' and '.join(result.fields)}. Use {columns}{_KEY} or a position."
            )
        return result

    @property
    def texts(self) -> list[bytes]:
        """The values that identify the customer."""
        return [*map(_encoded, self.fields.values()), *([self.key] if self.key else [])]

    def values_in(self, columns: Sequence[Column]) -> dict[str, pa.Scalar] | None:
        """Convert the values to the types of these columns. Returns None if one is missing."""
        types = {path: kind for path in self.fields if (kind := _type_at(columns, path))}
        if len(types) < len(self.fields):
            return None
        return {path: _value(path, kind, self.fields[path]) for path, kind in types.items()}

    def renamings(self, source: Sequence[Column], output: Sequence[Column]) -> Iterator[Conditions]:
        """Yield these conditions under each set of names that a transform may have given their columns."""
        computed = [each for each in output if not _type_at(source, each.name)]
        candidates = (
            [path] if _type_at(output, path) else [each.name for each in computed if _may_hold(each, path, value)]
            for path, value in self.fields.items()
        )
        for names in product(*candidates):
            if len(set(names)) == len(names):
                yield replace(self, fields=dict(zip(names, self.fields.values(), strict=True)))

    def select(self, topic: str, records: pa.RecordBatch) -> pa.RecordBatch:
        """Return one topic's records that meet the conditions that need no decoding."""
        if self.topics and topic not in self.topics:
            return records[:0]
        if self.partition is not None:
            partitions = records.column(_PARTITION).to_numpy().astype(np.int64) % PER_TOPIC
            records = records.filter(pa.array(partitions == self.partition))
        for name, value in ((_OFFSET, self.offset), (_KEY, self.key)):
            if value is not None:
                records = records.filter(pc.equal(records.column(name), pa.scalar(value)))
        return records

    def check_reason(self, reason: str) -> None:
        """Raise SettingsError if the reason, which the history keeps, contains a value."""
        if any(
            re.search(rb"(?<!\w)%b(?!\w)" % re.escape(each), _encoded(reason), re.IGNORECASE) for each in self.texts
        ):
            raise SettingsError("The reason contains a value to erase, and the history would keep it. Reword --reason.")


def sql_text(value: object) -> str | None:
    """Format a scalar as PostgreSQL parses it."""
    if isinstance(value, bytes):
        return f"\\x{value.hex()}"
    return None if value is None else str(value).lower() if isinstance(value, bool) else str(value)


def _may_hold(column: Column, path: str, value: str) -> bool:
    """Any amount can equal a short number by chance, so a number counts only under a related name."""
    related = {"id", "key", *re.split("[._]", path)}
    return not value.isdigit() or not related.isdisjoint(column.name.split("_"))


def _type_at(columns: Sequence[Column], path: str) -> Type | None:
    name, *members = path.split(".")
    kind = next((column.type for column in columns if column.name == name), None)
    for member in members:
        kind = next((m.type for m in kind.members if m.name == member), None) if isinstance(kind, Struct) else None
    return kind


def _value(path: str, kind: Type, value: str) -> pa.Scalar:
    if not is_scalar(kind):
        raise SettingsError(f"{path} has type {kind}, which cannot be matched. Use a scalar column or COLUMN.MEMBER.")
    if kind == BINARY:
        return pa.scalar(_bytes(path, value))
    parsed = text.column(Column(path, kind), pa.array([_encoded(value)], pa.binary()), "column")
    if parsed.errors or parsed.array.null_count:
        raise SettingsError(f"The value of {path} is not a valid {kind}. Correct it, and repeat the command.")
    return parsed.array[0]


def _bytes(name: str, value: str) -> bytes:
    if not value.startswith("\\x"):
        return _encoded(value)
    if not re.fullmatch(r"\\x([0-9a-fA-F]{2})+", value):
        raise SettingsError(f"The value of {name} is not hexadecimal. After \\x, write two digits for each byte.")
    return bytes.fromhex(value[2:])


def _encoded(value: str) -> bytes:
    return value.encode(errors="surrogateescape")


def _number(given: Mapping[str, str], name: str) -> int | None:
    if name in given and not re.fullmatch(_NUMBER, given[name]):
        raise SettingsError(f"The value of {name} is invalid. Give a whole number.")
    return int(given[name]) if name in given else None


def _txids(value: str) -> range:
    match = re.fullmatch(f"({_NUMBER})(?:-({_NUMBER}))?", value)
    if not match or not (txids := range(int(match[1]), int(match[2] or match[1]) + 1)):
        raise SettingsError(f"The value of {_TXID} is invalid. Give a txid, or a range such as 1-500.")
    return txids
