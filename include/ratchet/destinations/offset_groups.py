"""Reads a large commit in the order of positions without sorting its rows.

The table has another order, because writers run concurrently and alternate between partitions. One scan collects the
row addresses (ctid) of each group of consecutive offsets, which takes ten bytes per row. Each chunk of groups is then
fetched by address and aggregated into one result row. The snapshot and its table lock keep the addresses valid.
"""

from __future__ import annotations

import struct
from collections.abc import Generator, Iterable, Iterator, Sequence
from typing import Any

import psycopg
from psycopg import postgres, pq, sql
from psycopg.adapt import Dumper

from ratchet.destinations import streams
from ratchet.destinations.streams import Chunk, Stream
from ratchet.ledger.work import Relation
from ratchet.spec.columns import Column
from ratchet.spec.types import Binary, String, is_scalar

MIN_ROWS = 5_000
"""Fewer rows are sorted, which saves queries."""
_GROUP_OFFSETS = 800
"""Their addresses fit into 8 KiB, and PostgreSQL's buffers grow by doubling."""
_FETCH_GROUPS = 500
_SETTINGS = (
    "set local enable_seqscan = off; set local enable_sort = off; set local jit = off; "
    "set local work_mem = '128MB'; set local hash_mem_multiplier = 1"
)
"""The planner expects one group per row, so it would sort the rows and compile the query."""
_VALUE_BYTES = 8
"""The typical size of a value of fixed width. The largest, a decimal's text, is five times that."""
_TID, _TID_BYTES = postgres.types["tid"], 6
_TID_LENGTH = struct.pack(">i", _TID_BYTES)


class _Addresses(bytearray):
    """Row addresses in PostgreSQL's binary format, each after its length."""


class _AddressDumper(Dumper):
    """Sends addresses as a tid[]."""

    format, oid = pq.Format.BINARY, _TID.array_oid

    def dump(self, obj: _Addresses) -> bytes:
        count = len(obj) // (len(_TID_LENGTH) + _TID_BYTES)
        # Dimensions, whether there are nulls, element type, length and lower bound.
        return struct.pack(">5i", 1, 0, _TID.oid, count, 1) + obj


def read(
    conn: psycopg.Connection[Any],
    relation: Relation,
    rows: sql.Composable,
    columns: Sequence[Column],
    selected: Sequence[Stream],
) -> Generator[Chunk]:
    """Yield chunks in the order of positions, with the rows of each in any order. `rows` follows FROM and has ctid.

    This also sets up the planner for the rest of the database transaction.
    """
    conn.execute(_SETTINGS)
    conn.adapters.register_dumper(_Addresses, _AddressDumper)
    # The subquery keeps the planner from estimating each address.
    addressed = sql.SQL("{} stored where ctid = any((select $1)::tid[])").format(sql.Identifier(*relation))
    aggregates = (sql.SQL("string_agg({}, {})").format(each.expression, each.separator or None) for each in selected)
    aggregated = sql.SQL("select count(*), {} from {}").format(sql.SQL(", ").join(aggregates), addressed).as_bytes(conn)
    ordered = sql.SQL("select {} from {} order by stored._offset, stored._n").format(
        sql.SQL(", ").join(each.expression for each in selected), addressed
    )
    with conn.cursor(name="offset_groups", binary=True) as groups, psycopg.RawCursor(conn) as cursor:
        groups.itersize = _FETCH_GROUPS
        for addresses, size in _merge(groups.execute(_groups_query(rows, columns))):
            if size > streams.CHUNK_BYTES:
                yield from streams.read_rows(conn, selected, ordered, [addresses])
            else:
                ((count, *data),) = cursor.execute(aggregated, [addresses], binary=True, prepare=False)
                yield Chunk(count, data)


def _groups_query(rows: sql.Composable, columns: Sequence[Column]) -> sql.Composed:
    """Build the query for each group's addresses and size in bytes."""
    sizes = [sql.SQL("count(*) * {}").format(_VALUE_BYTES * len(columns))]
    for column in columns:
        if isinstance(column.type, String | Binary):
            sizes.append(sql.SQL("coalesce(sum(octet_length({})), 0)").format(sql.Identifier(column.name)))
        elif not is_scalar(column.type):
            # The stored size is no bound: it may be compressed, and 1e100000 takes a few bytes.
            sizes.append(sql.SQL("coalesce(sum(octet_length({}::text)), 0)").format(sql.Identifier(column.name)))
    # Without the cast, one sort of the rows could serve both clauses, and the planner would choose it.
    return sql.SQL(
        "select {3} || string_agg(tidsend(ctid), {3}), {0} from {1} "
        "group by _partition, _offset / {2} order by _partition::bigint, _offset / {2}"
    ).format(sql.SQL(" + ").join(sizes), rows, _GROUP_OFFSETS, _TID_LENGTH)


def _merge(groups: Iterable[tuple[bytes, int]]) -> Iterator[tuple[_Addresses, int]]:
    """Merge consecutive groups up to the size of a chunk. A larger group stays alone."""
    merged, total = _Addresses(), 0
    for addresses, size in groups:
        if merged and total + size > streams.CHUNK_BYTES:
            yield merged, total
            merged, total = _Addresses(), 0
        merged.extend(addresses)
        total += size
    if merged:
        yield merged, total
