"""The rows that a keyed sink keeps of the records that a partial revision does not replace."""

# PyArrow has no type annotations.
# pyright: reportUnknownMemberType=false, reportUnknownParameterType=false, reportMissingTypeStubs=false
# pyright: reportUnknownArgumentType=false, reportUnknownVariableType=false

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import sqlalchemy as sa
from sqlalchemy import Connection

from ratchet.ledger.work import OffsetRange
from ratchet.sinks import chunks, delta
from ratchet.sinks.chunks import Decoded
from ratchet.sinks.encoding.forms import written_type
from ratchet.sinks.encoding.spans import outside_ranges
from ratchet.sinks.port import Sink, Voted
from ratchet.spec.types import Integer, String, Uuid
from ratchet.values.record_set import RecordSet


@dataclass(frozen=True)
class Carried:
    """The committed rows of the records in `ranges`, except the `replaced` ones."""

    pipeline: str
    sink: Sink
    committed: Voted
    ranges: Sequence[OffsetRange]
    replaced: RecordSet

    def in_delta(self) -> sa.Select[*tuple[Any, ...]] | None:
        """Select the written columns of those in the delta table. An Accumulate has none there."""
        if not self.sink.has_positions:
            return None
        rows = self.sink.rows_of(self.pipeline, self.committed.txid)
        rows = rows.with_only_columns(*rows.selected_columns[*(column.name for column in self.sink.written)])
        return rows.where(delta.is_within(self.ranges), ~delta.is_among(self.replaced))

    def in_chunks(self, conn: Connection) -> Iterator[Decoded]:
        """Yield the others. Raises NotRevisable if a chunk is damaged."""
        for decoded in chunks.read(conn, self.pipeline, self.sink, self.committed, self.ranges):
            if len(rest := self.among(decoded.rows)):
                yield _reduced(decoded, rest)

    def contenders(self, conn: Connection) -> Iterator[tuple[Decoded, bool]]:
        """Like `in_chunks`, with whether the rows may now win their keys, because a replaced row had one of them."""
        keys = None
        for decoded in self.in_chunks(conn):
            if decoded.is_released:
                yield decoded, True
                continue
            keys = self._replaced_keys(conn) if keys is None else keys
            may_win = pa.repeat(True, len(decoded.rows))
            for name, values in keys.items():
                may_win = pc.and_(may_win, pc.is_in(decoded.rows[name], values))
            for mask, flag in ((may_win, True), (pc.invert(may_win), False)):
                if len(rows := decoded.rows.filter(mask)):
                    yield _reduced(decoded, rows), flag

    def _replaced_keys(self, conn: Connection) -> dict[str, pa.Array]:
        """Return the values of the replaced rows in each key column that is an integer, a text or a UUID."""
        columns = [each for each in self.sink.key_columns if isinstance(each.type, Integer | String | Uuid)]
        rows = self.sink.rows_of(self.pipeline, self.committed.txid)
        texts = (sa.func.array_agg(sa.cast(rows.selected_columns[each.name], sa.Text)) for each in columns)
        query = rows.with_only_columns(*texts).where(delta.is_within(self.ranges), delta.is_among(self.replaced))
        values = conn.execute(query).one() if columns else ()
        return {
            column.name: pa.array(each or [], pa.string()).cast(written_type(column.type))
            for column, each in zip(columns, values, strict=True)
        }

    def among(self, rows: pa.Table) -> pa.Table:
        """Reduce rows of the transaction to the carried ones."""
        is_foreign = outside_ranges(rows["_partition"], rows["_offset"], self.ranges)
        is_dropped = is_foreign | self.replaced.mask(rows)
        return rows.filter(~is_dropped) if is_dropped.any() else rows


def _reduced(decoded: Decoded, rows: pa.Table) -> Decoded:
    return decoded if len(rows) == len(decoded.rows) else decoded._replace(rows=rows, chunk=None)
