"""The commits that a conformance suite plays, with rows made up for the sink's columns."""

from __future__ import annotations

import decimal
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from typing import Any
from uuid import UUID

import pyarrow as pa

from ratchet.destinations.port import Mark, Owner
from ratchet.sinks.types import ALL, TXID
from ratchet.spec import types
from ratchet.values.arrow import arrow_schema

Row = dict[str, Any]
_BASE = 8
"""The first step. The history crosses 10, where numbers compared as text sort in the wrong order."""


@dataclass(frozen=True)
class Step:
    """One commit, with a batch for each row."""

    title: str
    to: Mark
    txid: int
    replaces: bool
    batches: tuple[pa.RecordBatch, ...]
    state: tuple[pa.RecordBatch, ...]
    """All rows after it, as a rebuild sends them."""

    def __str__(self) -> str:
        return self.title


def history_of(owner: Owner, *, revisable: bool) -> list[Step]:
    """Return the start and the commits after it. Each change is (sample for the key, sample for the values)."""
    plan: list[tuple[str, int, bool, Sequence[tuple[int, int | None]]]] = [("the start", 0, False, ())]
    if owner.key:
        plan += [
            ("the first commit", 1, False, [(1, 1), (2, 2)]),
            ("a commit that updates one key and deletes another", 2, False, [(1, 3), (2, None)]),
            ("a replay of transaction 1", 1, False, [(1, 4), (3, 5)]),
        ]
    else:
        plan += [
            ("the first commit", 1, False, [(1, 1), (2, 2)]),
            ("the second commit", 2, False, [(3, 3)]),
            ("a release that adds a row to transaction 1", 1, False, [(4, 4)]),
        ]
        if revisable:
            plan += [("a replay of transaction 1", 1, True, [(1, 5), (2, 6)]), ("a replay without rows", 2, True, [])]
    plan += [("a commit without rows", 3, False, [])]
    steps: list[Step] = []
    state: dict[str, pa.RecordBatch] = {}
    identity = [column.name for column in owner.key] or [TXID.name, "_offset"]
    for number, (title, txid, replaces, changes) in enumerate(plan, _BASE):
        state = {name: row for name, row in state.items() if not (replaces and _txid_of(row) == txid)}
        rows = [_row(owner, txid, key, values) for key, values in changes]
        # A key with few possible values may occur twice.
        changed = {repr([row[name] for name in identity]): row for row in reversed(rows)}
        batches = tuple(pa.RecordBatch.from_pylist([row], arrow_schema(owner.columns)) for row in changed.values())
        state |= zip(changed, batches, strict=True)
        state = {name: row for name, row in state.items() if _txid_of(row) is not None}
        # Tokens are random numbers of 62 bits, which a double cannot hold.
        steps.append(Step(title, Mark(number, 2**62 - 2 * number - 1), txid, replaces, batches, tuple(state.values())))
    return steps


def _txid_of(row: pa.RecordBatch) -> int | None:
    return row.to_pylist()[0][TXID.name]


def _row(owner: Owner, txid: int, key: int, values: int | None) -> Row:
    row: Row = {column.name: None if values is None else _sample(column.type, values) for column in owner.columns}
    if values is not None:
        row |= {
            name: value
            for name, value in ((TXID.name, txid), ("_offset", key), ("_partition", 0), ("_n", 0))
            if name in row
        }
    return row | {column.name: True if column == ALL else _sample(column.type, key) for column in owner.key}


def _sample(kind: types.Type, number: int) -> object:
    match kind:
        case types.String():
            return f"text {number}"
        case types.Boolean():
            return bool(number % 2)
        case types.Integer():
            return number
        case types.Floating():
            return number + 0.5
        case types.Decimal(_, scale):
            return decimal.Decimal(number).scaleb(-scale)
        case types.Date():
            return date(2024, 1, number)
        case types.Time():
            return f"10:00:0{number}.000001"
        case types.Timestamp():
            return datetime(2024, 1, 1, tzinfo=UTC) + timedelta(seconds=number, microseconds=1)
        case types.Binary():
            return bytes([0, number, 255])
        case types.Uuid():
            return str(UUID(int=number))
        case types.Json():
            return f'{{"n": {number}}}'
        case types.Array(element):
            return [_sample(element, number)]
        case types.Map(value):
            return [("key", _sample(value, number))]
        case types.Struct(members):
            return {member.name: _sample(member.type, number) for member in members}
