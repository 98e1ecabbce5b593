"""Stops a load in which a source row's change has become a dead letter, because its Upsert would keep the old row."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from sqlalchemy import Connection, exists, select

from ratchet.errors import UnappliedChange
from ratchet.formats.connect.producers import TRUNCATION
from ratchet.ledger.connection import Ledger
from ratchet.ledger.schema import events
from ratchet.ledger.transactions import read_transaction
from ratchet.ledger.work import OffsetRange, SinkVote, SliceWork, clause, counted
from ratchet.protocol import plan
from ratchet.sinks import delta
from ratchet.sinks.lookup import sink_of
from ratchet.sinks.port import Rows
from ratchet.spec.change_streams import is_change_stream
from ratchet.spec.parts import DeclaredSink
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.values.remedies import remedy_for

ACCEPTED = "accept-rejected"
"""The event by which an operator lets a transaction commit although its changes cannot all be applied."""

_IDENTITY = ["_partition", "_key", "_offset"]

Key = tuple[int, bytes | None]
"""A partition and a Kafka key."""
Batches = Iterable[Any]
"""Arrow batches with `source.port.SCHEMA`."""
Reader = Callable[[Sequence[OffsetRange], Callable[[Batches], dict[Key, int]]], dict[Key, int]]
"""Passes the records of some ranges to a function, and returns its result."""
Decoder = Callable[[Any], Batches]
"""Yields the rows of a batch that replace their keys whole, with `_partition`, `_key` and `_offset`.

A truncation that the sinks apply is a row without a key.
"""


class _Letter(NamedTuple):
    partition: int
    offset: int
    key: bytes | None
    error: str
    is_tombstone: bool


def check(spec: Pipeline, work: SliceWork, written: SinkVote, read: Reader, decode: Decoder) -> None:
    """Raise UnappliedChange for a slice's rejected change, unless a later record of the transaction replaces its row.

    `written` names the slice's dead letters. Replays are left to the check for losses, since their letters are known.
    """
    if work.was_committed or not written.rows:
        return
    branches = {topic: each for each in spec.branches for topic in work.topics.names if each.source.wants(topic)}
    sinks = {topic: _guarded_sinks(branch) for topic, branch in branches.items()}
    if not any(sinks.values()):
        return
    with Ledger(work.ledger_url) as ledger, ledger.begin() as conn:
        if is_accepted(conn, spec, work.token.txid):
            return
        rejected = [
            letter
            for letter in _letters(conn, spec, work, written)
            if sinks.get(topic := work.topics.name(letter.partition))
            and (letter.is_tombstone or is_change_stream(branches[topic].source))
        ]
        row = read_transaction(conn, spec.name, work.token.txid)
        ranges = [r for each in plan.cut_of(conn, row, work.token.epoch) for r in plan.read_ranges(work.topics, each)]
    ranges = [r for r in ranges if r.topic in branches and _follows_offsets(branches[r.topic])]
    last = _last_offsets(rejected, ranges, read, decode)
    if remaining := [each for each in rejected if not _is_replaced(each, last)]:
        topic = work.topics.name(remaining[0].partition)
        raise UnappliedChange(_describe(branches[topic], work, sinks[topic][0], remaining))


def _is_replaced(letter: _Letter, last: dict[Key, int]) -> bool:
    """The commit refuses a truncation that it cannot apply."""
    return any(last.get((letter.partition, key), -1) > letter.offset for key in (letter.key, None))


def _guarded_sinks(spec: Pipeline) -> list[DeclaredSink]:
    """Return the Upserts of a change stream, or those on the Kafka key if the spec leaves tombstones undecided."""
    upserts = [sink for sink in spec.sinks if sink.takes_deletions]
    if is_change_stream(spec.source):
        return upserts
    return [] if "tombstones" in spec.source.model_fields_set else [sink for sink in upserts if sink.needs_key]


def _follows_offsets(spec: Pipeline) -> bool:
    """Return whether the last record of a Kafka key always decides its row. A filter of events may ignore it."""
    is_applied = spec.transform is None or is_change_stream(spec.source)
    return is_applied and all(sink.needs_key for sink in _guarded_sinks(spec))


def is_accepted(conn: Connection, spec: Pipeline, txid: int, words: str = "") -> bool:
    """Return whether an operator has accepted a refusal of a load by this code, whose message had these words."""
    c = events.c
    event = c.pipeline == spec.name, c.txid == txid, c.revision == 0, c.move == ACCEPTED
    details = c.detail["code_hash"].astext == spec.code_hash, c.detail["accepted"].astext.contains(words)
    return conn.execute(select(exists().where(*event, *details))).scalar_one()


def _letters(conn: Connection, spec: Pipeline, work: SliceWork, written: SinkVote) -> Iterator[_Letter]:
    """Yield the slice's dead letters in order, except late records, which the spec rejects on purpose."""
    rows = Rows(work.relations[DEAD_LETTERS], work.token.txid, written.writers, written.rows)
    c = delta.select_rows(rows, sink_of(spec, DEAD_LETTERS)).subquery().c
    query = select(c["_partition"], c["_offset"], c.key, c.error, c.value.is_(None))
    late = (work.cutoff.error, work.cutoff.date_error) if work.cutoff else ()
    yield from map(_Letter._make, conn.execute(query.where(c.error.not_in(late)).order_by(*c["_partition", "_offset"])))


def _last_offsets(
    letters: Sequence[_Letter], ranges: Sequence[OffsetRange], read: Reader, decode: Decoder
) -> dict[Key, int]:
    """Return the offset of the last record that replaces each letter's key, and that of the last truncation."""
    keys = {(letter.partition, key) for letter in letters for key in (letter.key, None)}
    first = {letter.partition: letter.offset for letter in reversed(letters)}

    def scan(batches: Batches) -> dict[Key, int]:
        last: dict[Key, int] = {}
        for batch in batches:
            mask = [key in keys for key in zip(batch["_partition"].to_pylist(), batch["_key"].to_pylist(), strict=True)]
            for rows in decode(batch.filter(mask)) if any(mask) else ():
                for partition, key, offset in zip(*rows.select(_IDENTITY).to_pydict().values(), strict=True):
                    last[partition, key] = max(offset, last.get((partition, key), 0))
        return last

    later = [
        replace(r, from_offset=max(r.from_offset, start))
        for r in ranges
        if (start := first.get(r.partition, r.until_offset) + 1) < r.until_offset
    ]
    return read(later, scan) if later else {}


def _describe(spec: Pipeline, work: SliceWork, sink: DeclaredSink, letters: Sequence[_Letter]) -> str:
    letter, accept = letters[0], f"`ratchet accept-loss {spec.name} --reason …`"
    if letter.error.startswith(TRUNCATION):
        cause = "is a truncation of the source table, which names no rows"
        remedy = f"Run {accept} to continue, and then reload the table as `ratchet status {spec.name}` describes"
    elif letter.is_tombstone and not is_change_stream(spec.source):
        cause = "is a tombstone, and the spec does not say what that means"
        remedy = 'Set tombstones="delete" in the Topic to delete its key, or tombstones="dead_letter" to keep the row'
    else:
        cause = f"was rejected: {clause(letter.error)}"
        remedy = (
            f"{remedy_for(letter.error) or 'Correct the spec'}. Then deploy it, and run `ratchet migrate {spec.name}` "
            f"if a sink has changed. If no spec can read the record, run {accept} to keep the transaction's rejected "
            "changes as dead letters, and have the source send their rows again"
        )
    others = f", as it would for {counted(len(letters) - 1, 'other record')} of the slice" if letters[1:] else ""
    return (
        f"{spec.name}: record {work.topics.said(letter.partition)} offset {letter.offset} {cause}. Sink {sink.name!r} "
        f"would differ from its source{others}. {remedy}"
    )
