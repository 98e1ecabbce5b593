"""One sink's rows of several small transactions, which are combined, hashed and copied together."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np
import pyarrow as pa
from sqlalchemy import Connection, Table

from ratchet.ledger import row_chunks, writers
from ratchet.ledger.work import ChunkSum, SinkVote, SliceWork
from ratchet.sinks import chunks, delta
from ratchet.sinks.checksum import batch_hashes
from ratchet.sinks.encoding.forms import canonicalize
from ratchet.sinks.keys import temporary
from ratchet.sinks.port import Sink
from ratchet.sinks.schema.names import index_name
from ratchet.sinks.types import PIPELINE, POSITION, SOURCE, TXID, WRITER
from ratchet.sinks.writer import SENT_ROWS, check_not_null, check_own, copy_rows, keeps_chunks
from ratchet.spec.pipeline import Pipeline
from ratchet.values.arrow import arrow_type


@dataclass(frozen=True, kw_only=True)
class BatchRows:
    sink: Sink
    rows: pa.Table | None
    """The rows for the delta table, in txid order."""
    votes: Mapping[int, SinkVote]
    """By txid. Each transaction with rows has one writer, which is never registered."""
    chunks: Sequence[tuple[SliceWork, row_chunks.Chunk]] = ()

    def stage(self, conn: Connection) -> Table:
        """Copy the rows to a table that lasts for this database transaction."""
        sink = self.sink
        table = temporary(conn, index_name("batch", ".".join(sink.table)), delta.table(sink.home, sink).columns)
        if self.rows:
            copy_rows(conn, ("pg_temp", table.name), sink, self.rows.to_batches(SENT_ROWS))
        return table

    def store_chunks(self, conn: Connection) -> None:
        for work, chunk in self.chunks:
            (writer,) = self.votes[work.token.txid].writers
            row_chunks.store(conn, work.token, work.ranges, self.sink.name, writer, 0, chunk)


def combine(spec: Pipeline, sink: Sink, works: Sequence[SliceWork], outputs: Sequence[pa.Table | None]) -> BatchRows:
    """Treat each slice's output as its writer would. Raises TransformError for a row that the sink cannot hold."""
    votes = dict.fromkeys((work.token.txid for work in works), SinkVote((), 0, 0))
    given = [(work, rows) for work, rows in zip(works, outputs, strict=True) if rows]
    if not given:
        return BatchRows(sink=sink, rows=None, votes=votes)
    for work, rows in given:
        check_own(sink, rows, work.ranges)
    every = pa.concat_tables([rows for _, rows in given], promote_options="default").combine_chunks()
    every, start = canonicalize(sink.name, every, sink.needed, private=spec.private), 0
    parts: list[tuple[pa.Table, row_chunks.Chunk | None]] = []
    for work, rows in given:
        own, start = every.slice(start, len(rows)), start + len(rows)
        has_chunks = sink.key_columns and keeps_chunks(spec, work)
        parts.append(chunks.split(sink, own) if has_chunks else (chunks.combined(sink, own, None), None))
    combined = pa.concat_tables([rows for rows, _ in parts]).combine_chunks()
    check_not_null(sink, combined)
    hashes, start = np.concatenate([batch_hashes(sink.written, batch) for batch in combined.to_batches()]), 0
    for (work, rows), (stored, chunk) in zip(given, parts, strict=True):
        checksum, start = int(hashes[start : start + len(stored)].sum()), start + len(stored)
        chunk_sum = row_chunks.sum_of(chunk) if chunk else ChunkSum()
        votes[work.token.txid] = SinkVote(
            writers=(writers.new_number(),),
            rows=len(stored),
            checksum=checksum,
            chunks=chunk_sum if sink.key_columns and keeps_chunks(spec, work) else None,
            duplicates=0 if sink.updates_keys else len(rows) - len(stored),
        )
    stored_chunks = [(work, chunk) for (work, _), (_, chunk) in zip(given, parts, strict=True) if chunk]
    tagged = _tagged(sink, combined, [work for work, _ in given], votes)
    return BatchRows(sink=sink, rows=tagged, votes=votes, chunks=stored_chunks)


def _tagged(sink: Sink, rows: pa.Table, works: Sequence[SliceWork], votes: Mapping[int, SinkVote]) -> pa.Table:
    """Put the columns in front that a writer adds."""
    values = {
        TXID.name: [work.token.txid for work in works],
        WRITER.name: [votes[work.token.txid].writers[0] for work in works],
        SOURCE.name: [work.source for work in works],
        PIPELINE.name: [work.token.pipeline for work in works],
    }
    owners = np.repeat(np.arange(len(works)), [votes[work.token.txid].rows for work in works])
    added = {each.name: pa.array(values[each.name], arrow_type(each.type)).take(owners) for each in sink.added}
    return pa.table([*added.values(), *rows.columns], [*added, *rows.column_names])


def has_position_fault(sinks: Sequence[BatchRows]) -> bool:
    """Whether a position occurs twice in a sink, or a record has both a row and a dead letter, which come last."""
    place, letters = [column.name for column in POSITION[:2]], sinks[-1].rows
    for each in sinks:
        if not (each.rows and each.sink.has_positions):
            continue
        names = [column.name for column in POSITION if column in each.sink.written]
        if len(each.rows.group_by(names, use_threads=False).aggregate([])) < len(each.rows):
            return True
        if letters and each is not sinks[-1]:
            if len(each.rows.select(place).join(letters.select(place), place, join_type="left semi")):
                return True
    return False
