"""Reads rows as streams, each of which concatenates one expression's bytes for all rows of a chunk."""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from operator import itemgetter
from typing import Any

import psycopg
from psycopg import sql

CHUNK_BYTES = 2 << 20
"""The approximate size limit of a chunk with several rows."""
_FETCH_ROWS = 5_000


@dataclass(frozen=True)
class Stream:
    """An expression of type bytea that is never null, and the bytes to put between its values."""

    expression: sql.Composable
    separator: bytes = b""


@dataclass(frozen=True)
class Chunk:
    """The bytes of each stream for some rows."""

    rows: int
    data: Sequence[bytes]


def join(streams: Sequence[Stream], rows: Sequence[Sequence[bytes]]) -> Chunk:
    """Build a chunk from rows that have one value for each stream."""
    return Chunk(len(rows), [each.separator.join(map(itemgetter(at), rows)) for at, each in enumerate(streams)])


def read_rows(
    conn: psycopg.Connection[Any], streams: Sequence[Stream], query: sql.Composed, parameters: Sequence[Any] = ()
) -> Generator[Chunk]:
    """Yield the rows of a query for the streams' expressions, in their order."""
    with psycopg.RawServerCursor(conn, "step") as cursor:
        cursor.execute(query, parameters, binary=True)
        while rows := cursor.fetchmany(_FETCH_ROWS):
            yield from _split(streams, rows)


def _split(streams: Sequence[Stream], rows: Sequence[Sequence[bytes]]) -> Iterator[Chunk]:
    start = size = 0
    for end, row_bytes in enumerate(map(len, map(b"".join, rows)), 1):
        size += row_bytes
        if size >= CHUNK_BYTES or end == len(rows):
            yield join(streams, rows[start:end])
            start, size = end, 0


def read_ahead(chunks: Generator[Chunk]) -> Generator[Chunk]:
    """Fetch the next chunk in a thread, so that PostgreSQL works while the caller does."""
    with closing(chunks), ThreadPoolExecutor(1, "ratchet-read") as thread:
        # The first chunk waits for the whole scan. The calling thread reads it, so that a signal can interrupt it.
        chunk = next(chunks, None)
        while chunk is not None:
            following = thread.submit(next, chunks, None)
            yield chunk
            chunk = following.result()
