"""Completes a partial revision's slice with the rows of the records that it does not replace.

An Accumulate and a direct sink get these rows again, from a writer of the attempt, so that their commits replace the
whole transaction. Other sinks keep theirs in place. A First or an Upsert gets only its row chunks again, and those of
their rows that may take the place of a replaced one.
"""

# PyArrow has no type annotations.
# pyright: reportUnknownMemberType=false, reportUnknownParameterType=false, reportMissingTypeStubs=false
# pyright: reportUnknownArgumentType=false, reportUnknownVariableType=false

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pyarrow as pa
import pyarrow.compute as pc
from sqlalchemy import Connection

from ratchet.destinations.reader import reading
from ratchet.errors import DestinationUnreachable, NotRevisable
from ratchet.features.corrections import partial
from ratchet.features.delivery import direct
from ratchet.features.delivery.deliver import Open, open_destination
from ratchet.ledger import steps
from ratchet.ledger.connection import Ledger
from ratchet.ledger.work import ChunkSum, SinkVote, SliceWork, Tag, Vote, clause
from ratchet.protocol.applied import voted_of
from ratchet.sinks.carried import Carried
from ratchet.sinks.checksum import MODULUS
from ratchet.sinks.encoding.stored_sums import RowLayout, as_written, sums_by_txid, without_views
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.port import Sink
from ratchet.sinks.types import POSITION, TXID
from ratchet.sinks.writer import Into, Writer, Written
from ratchet.source.kept import reader
from ratchet.spec.pipeline import Pipeline
from ratchet.values.record_set import RecordSet

APPLICATION = "ratchet erasure"
"""Takes the place of a Spark application in a vote."""

_TAG = Tag(-1, 0)


def erasure_vote(ledger: Ledger, spec: Pipeline, work: SliceWork) -> Vote:
    """Return the vote of a slice that processes no record."""
    if work.kept is None:
        raise NotRevisable(f"{spec.name}: transaction {work.token.txid} no longer has kept records")
    with ledger.snapshot() as conn:
        records = sum(map(len, reader.read(conn, work.kept, work.ranges)))
    sinks = dict.fromkeys((sink.name for sink in sinks_of(spec)), SinkVote((), 0, 0))
    return Vote(
        records=records,
        ranges=work.ranges,
        sinks=sinks,
        dead_letters=0,
        reached={},
        code_hash=spec.code_hash,
        application_id=APPLICATION,
        seconds={},
        selected=RecordSet(),
    )


def carry(ledger: Ledger, spec: Pipeline, work: SliceWork, vote: Vote, opens: Open) -> Vote:
    """Write the rows that stay, and add them to the vote. Raises NotRevisable if some are missing or damaged."""
    assert work.selection is not None and vote.selected is not None, "the revision is partial"
    sinks = [sink.with_nullable_columns() for sink in sinks_of(spec) if sink.key_columns or sink.is_direct]
    if not sinks:
        return vote
    txid, replaced = work.token.txid, vote.selected | work.selection.erased
    into = replace(Into.of(spec, ledger.url, work, direct.stagings(ledger, spec, opens)), keeps_chunks=True)
    with ledger.snapshot() as conn, Writer(into, _TAG, sinks, lingers=True) as writer:
        for _, sink, cause in partial.obstacles(conn, spec, [txid]):
            raise _given_up(spec, work, sink, f"transaction {txid}: {sink.name} {cause}")
        for sink in sinks:
            if (committed := voted_of(conn, spec.name, sink, txid)) and committed.rows:
                try:
                    _write(conn, spec, writer, Carried(spec.name, sink, committed, work.ranges, replaced), opens)
                except NotRevisable as error:
                    raise _given_up(spec, work, sink, clause(error).removeprefix(f"{spec.name}: ")) from None
        written = writer.finish()
    return replace(vote, sinks=vote.sinks | {name: _joined(vote.sinks[name], each) for name, each in written.items()})


def _given_up(spec: Pipeline, work: SliceWork, sink: Sink, problem: str) -> NotRevisable:
    # An erasure's records are gone by now, so a replay completes it. `--whole` would not foresee this obstacle.
    remedy = partial.advice(spec, work.token.txid, sink, is_erasure=False)
    return NotRevisable(f"{spec.name}: {problem}; the previous result remains. {remedy}")


def _write(conn: Connection, spec: Pipeline, writer: Writer, rows: Carried, opens: Open) -> None:
    if rows.sink.is_direct:
        for batch in _read_back(conn, spec, rows, opens):
            writer.write(rows.sink, batch, normalized=True)
        return
    if rows.sink.revises_in_place:
        for decoded, may_win in rows.contenders(conn):
            (writer.write_chunk if may_win else writer.keep_chunk)(rows.sink, decoded)
        return
    if (query := rows.in_delta()) is not None:
        writer.copy_stored(rows.sink, query)
    for decoded in rows.in_chunks(conn):
        writer.write_chunk(rows.sink, decoded)


def _read_back(conn: Connection, spec: Pipeline, rows: Carried, opens: Open) -> Iterator[pa.Table]:
    """Yield a direct sink's carried rows, and then compare all rows of the transaction with its votes."""
    sink, committed = rows.sink, rows.committed
    destination = steps.destination(conn, spec.name, sink.destinations[0].address)
    assert destination is not None, "a detached destination is an obstacle"
    where = f"{spec.name}: {destination.destination}"
    if any(each.txid == committed.txid for each in steps.unpublished(conn, spec.name, destination.destination)):
        raise DestinationUnreachable(f"{where} has not received transaction {committed.txid} yet")
    layout = RowLayout.of(committed, sink.declared, lambda columns: RowLayout((*columns, *POSITION)))
    count = checksum = 0
    with open_destination(spec, opens, destination) as (_, _, client), client.open_reader() as version:
        assert version is not None, "an unreadable destination is an obstacle"
        for batch in _own_batches(version[1].rows([*sink.written, TXID], committed.txid), committed.txid, spec, where):
            sums = sums_by_txid([batch], lambda _: layout, None)
            count, checksum = count + len(batch), checksum + sums.checksums[committed.txid]
            yield rows.among(pa.table({each.name: as_written(each, batch) for each in sink.written}))
    if (count, checksum % MODULUS) != (committed.rows, committed.checksum):
        raise NotRevisable(f"{where} does not have the rows that transaction {committed.txid} committed")


def _own_batches(batches: Iterator[pa.RecordBatch], txid: int, spec: Pipeline, where: str) -> Iterator[pa.RecordBatch]:
    with reading(where, private=spec.private):
        for batch in (without_views(each) for each in batches if TXID.name in each.schema.names):
            if len(own := batch.filter(pc.equal(batch[TXID.name], txid))):
                yield own


def _joined(new: SinkVote, carried: Written) -> SinkVote:
    if not (carried.rows or any(carried.chunks or ())):
        return new
    # A job without rows has no writer, and so says nothing about chunks.
    chunks = new.chunks if new.rows else ChunkSum()
    return SinkVote(
        (*new.writers, carried.writer),
        new.rows + carried.rows,
        (new.checksum + carried.checksum) % MODULUS,
        (*new.manifests, *filter(None, [carried.manifest])),
        None if chunks is None or carried.chunks is None else ChunkSum.total([chunks, carried.chunks]),
        (carried.writer, carried.rows),
    )
