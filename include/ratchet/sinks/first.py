"""First: deduplication by key, across transactions."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, ClassVar, Literal, Self

from pydantic import field_validator, model_validator
from sqlalchemy import ColumnCollection, ColumnElement, CompoundSelect, Connection, FromClause, Select, Table, select

from ratchet.ledger.work import OffsetRange
from ratchet.sinks import delta
from ratchet.sinks.bulk_merge import Update
from ratchet.sinks.keyed import Keyed
from ratchet.sinks.keys import distinct_on, same_keys, txid_of_key
from ratchet.sinks.planning import opaque
from ratchet.sinks.port import Delta, Rows, Touched
from ratchet.sinks.types import POSITION, TXID
from ratchet.spec.columns import Column, parse_columns
from ratchet.spec.declaration import optional_sink_columns, sink_columns
from ratchet.spec.types import STRING, is_scalar

if TYPE_CHECKING:
    import pyarrow as pa

_ORDER = ("_offset", "_partition", "_n")
"""The order of a transaction's rows."""


class First(Keyed, frozen=True):
    """The first row of each key, which removes duplicates of an event in the same or a later transaction.

    The earliest transaction wins, and within it the lowest offset, then the lowest partition. A replay or release can
    change the winner.
    """

    updates_keys: ClassVar[bool] = False
    kind: Literal["first"] = "first"
    key: str
    """The columns that identify an event, as `"event_id string"`. They are `not null`, so a row without an id is a [bad
    row](../guides/bad-records.md) and not a duplicate."""
    columns: str = ""
    """The other columns, if any."""
    _check = field_validator("key")(sink_columns)
    _check_others = field_validator("columns")(optional_sink_columns)

    @model_validator(mode="after")
    def _check_columns(self) -> Self:
        if both := sorted(set(self.key_names) & {column.name for column in self.fields}):
            raise ValueError(f"columns: {', '.join(both)} is also in key. Declare it only there")
        for column in self.key_columns:
            if not is_scalar(column.type):
                raise ValueError(f"key: {column.name!r} is a {column.type}. Use a scalar column")
        return self

    @property
    def key_columns(self) -> tuple[Column, ...]:
        return tuple(replace(column, nullable=False) for column in parse_columns(self.key))

    @property
    def fields(self) -> tuple[Column, ...]:
        """The declared columns besides the key."""
        return parse_columns(self.columns) if self.columns else ()

    @property
    def unsorted_text(self) -> list[str]:
        return [column.name for column in self.fields if column.type == STRING]

    @property
    def deduplicates_by(self) -> tuple[str, ...]:
        return tuple(self.key_names)

    @property
    def needed(self) -> tuple[Column, ...]:
        return (*self.key_columns, *self.fields)

    @property
    def written(self) -> tuple[Column, ...]:
        return (*self.needed, *POSITION)

    @property
    def state(self) -> tuple[Column, ...]:
        return (*self.needed, *POSITION[:2])

    @property
    def described(self) -> str:
        return f"the first row of each `{self.key}`" + (self.columns and f": `{self.columns}`")

    def combine(self, rows: pa.Table) -> pa.Table:
        from ratchet.sinks import combine

        return combine.first(rows, self.written, self.key_names, _ORDER)

    def fault(self, conn: Connection, rows: Rows, ranges: Iterable[OffsetRange]) -> str | None:
        return delta.position_fault(conn, self, rows, ranges, [column.name for column in POSITION])

    def reduced(self, deltas: FromClause, names: Sequence[str]) -> Select[*tuple[Any, ...]]:
        keys = [deltas.c[name] for name in self.key_names]
        rows = select(*(deltas.c[name] for name in (*names, TXID.name)))
        return distinct_on(rows, *keys).order_by(*keys, *self.precedence(deltas))

    def precedence(self, rows: FromClause) -> Sequence[ColumnElement[Any]]:
        """Return the sort order that puts a key's winning row first."""
        return [rows.c[name] for name in (TXID.name, *_ORDER)]

    def contenders(self, of: Delta, touched: Touched) -> CompoundSelect[*tuple[Any, ...]]:
        """Select the txids of the rows, besides a revision's own, that may lose or gain a key when it is merged."""
        (same_key,) = same_keys(self.target, touched.keys, self.key_names)
        old, new = opaque(self.target.c._txid), touched.folded.c._txid
        # A released row can also precede a duplicate in its own transaction.
        may_lose = old > of.txid if of.release is None else old >= of.txid
        return select(old).join(touched.keys, same_key).where(may_lose).union(select(new).where(new > of.txid))

    def _fold_up_to(
        self, conn: Connection, of: Delta, folded: Table, wanted: Table, same_key: ColumnElement[bool], head: int
    ) -> None:
        txid = txid_of_key(self.delta)
        first = select(self.delta).where(same_key, txid <= head).order_by(txid, *self.delta.c[*_ORDER]).limit(1)
        self._add_winners(conn, folded, wanted, first.lateral())

    def _update(self, new: ColumnCollection[str, Any], of: Delta) -> Update:
        return Update({})
