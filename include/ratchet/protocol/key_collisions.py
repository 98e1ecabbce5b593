"""Refuses a commit that would merge two Kafka keys whose times differ by less than a microsecond.

Votes keep the dropped digits of each record by position, and every row of an Upsert's deltas has a position. Two
successive rows of a key with different digits therefore belong to different source rows.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import NamedTuple

from sqlalchemy import Connection, func, select

from ratchet.errors import Refused
from ratchet.ledger.records import record_erasures
from ratchet.ledger.rows import Line, Transaction
from ratchet.ledger.schema import slices, transactions
from ratchet.ledger.states import State
from ratchet.protocol import mirrors
from ratchet.sinks.key_search import in_deltas
from ratchet.sinks.keys import same_keys, txid_of_key
from ratchet.sinks.port import Sink
from ratchet.sinks.upsert import Upsert
from ratchet.spec.key_rule import truncating_columns
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.source import Topic
from ratchet.spec.types import Time, Timestamp
from ratchet.values.key_digits import Entry, differ, find
from ratchet.values.sightings import Kind, Sign, Span, from_json


class _Position(NamedTuple):
    txid: int
    partition: int
    offset: int


_Pair = tuple[_Position, _Position]


def check(conn: Connection, spec: Pipeline, line: Line, row: Transaction, sink: Sink) -> None:
    """Raise Refused if the rows of `row`, which are in the sink's deltas, collide with each other or with others."""
    if not (isinstance(sink, Upsert) and any(isinstance(each.type, Time | Timestamp) for each in sink.key_columns)):
        return
    source = next((source for source, each in mirrors.with_truncated_keys(spec) if each.name == sink.name), None)
    if source is None:
        return
    signs = [each for each in _voted(conn, row, row.txid, own=True) if source.wants(line.topics.name(each[1]))]
    earlier = (sign for history in mirrors.read(conn, spec.name, [sink.name]).values() for sign in history.signs)
    if Sign(Kind.SHORTENED_KEY) not in chain((sign for sign, *_ in signs), earlier):
        return
    # An erasure must complete even in a table whose rows were merged before.
    if record_erasures.outdated(conn, spec.name, row.txid, row.txid):
        return
    within_tasks = (
        (_Position(row.txid, partition, first.offset), _Position(row.txid, partition, last.offset))
        for sign, partition, (first, last) in signs
        if sign.kind is Kind.KEY_COLLISION
    )
    if pair := next(chain(within_tasks, _between_tasks(conn, line, row, sink)), None):
        message = _describe(spec, line, source, sink, pair)
        if row.releases is not None:
            message += (
                " A release reads only dead letters. If the first key was deleted in between, keep the type and run "
                f"`ratchet replay {spec.name} --from {row.txid} --reason …`, which starts once the release is given up."
            )
        raise Refused(message)


def _between_tasks(conn: Connection, line: Line, row: Transaction, sink: Upsert) -> Iterator[_Pair]:
    pairs = list(_overwrites(conn, sink, row.txid, max(line.head, row.txid)))
    entries = _entries(conn, row, chain.from_iterable(pairs))
    for pair in pairs:
        old, new = map(entries.get, pair)
        if old and new and differ(old.digits, new.digits) and not new.replaces:
            yield pair


def _overwrites(conn: Connection, sink: Upsert, txid: int, head: int) -> Iterator[_Pair]:
    """Yield each live row with the next row of its key, if one of the two is in this transaction."""
    deltas, names = sink.delta, sink.key_names
    own = select(*deltas.c[*names]).where(deltas.c["_txid"] == txid).distinct().subquery("own")
    for same_key in same_keys(deltas, own, names):
        rows = in_deltas(deltas, own, same_key, txid_of_key(deltas) <= head).subquery().c
        key, position, deleted = list(rows[*names]), list(rows["_txid", "_partition", "_offset"]), rows["_deleted"]
        previous = [
            func.lag(each).over(partition_by=key, order_by=position).label(f"old{each.name}")
            for each in (*position, deleted)
        ]
        has_deletion = func.bool_or(deleted).over(partition_by=key).label("has_deletion")
        c = select(*previous, *position, has_deletion).subquery("versions").c
        query = select(c.old_txid, c.old_partition, c.old_offset, *c["_txid", "_partition", "_offset"]).where(
            c.old_deleted.is_(False),
            (c.old_txid == txid) | (c["_txid"] == txid),
            # Partitions have no common order, so a deletion may lie between their rows.
            (c.old_partition == c["_partition"]) | c.has_deletion.is_(False),
        )
        for values in map(list[int], conn.execute(query)):
            yield _Position(*values[:3]), _Position(*values[3:])


def _entries(conn: Connection, row: Transaction, positions: Iterable[_Position]) -> dict[_Position, Entry]:
    """Look up the digits of records. Pruned transactions and those of earlier releases have none."""
    wanted: dict[int, dict[int, list[int]]] = {}
    for txid, partition, offset in sorted(positions):
        wanted.setdefault(txid, {}).setdefault(partition, []).append(offset)
    result: dict[_Position, Entry] = {}
    for txid, by_partition in wanted.items():
        # The sign without details sorts first, so the listed entries replace its default.
        for sign, partition, (first, last) in sorted(_voted(conn, row, txid), key=lambda each: bool(each[0].detail)):
            offsets = by_partition.get(partition, []) if sign.kind is Kind.KEY_DIGITS else []
            if offsets := offsets[bisect_left(offsets, first.offset) : bisect_right(offsets, last.offset)]:
                entries = find(sign.detail, offsets) if sign.detail else map(Entry, offsets)
                result |= {_Position(txid, partition, each.offset): each for each in entries}
    return result


def _voted(conn: Connection, row: Transaction, txid: int, *, own: bool = False) -> Iterator[tuple[Sign, int, Span]]:
    """Yield the signs of a transaction's committed revisions and of `row`, or with `own` only the latter."""
    s, t = slices.c, transactions.c
    is_own = (t.txid == row.txid) & (t.revision == row.revision)
    query = select(s.sightings, t.releases).where(
        t.pipeline == row.pipeline,
        t.txid == txid,
        is_own if own else is_own | (t.state == State.COMMITTED),
        (s.pipeline == t.pipeline) & (s.txid == t.txid) & (s.epoch == t.epoch),
        s.sightings.is_not(None),
    )
    for stored, releases in conn.execute(query.order_by(t.revision)).all():
        for sign, spans in from_json(stored).items():
            # A release has read only some of the records within its spans.
            if releases is None or sign != Sign(Kind.KEY_DIGITS):
                yield from ((sign, partition, span) for partition, span in spans.items())


def _describe(spec: Pipeline, line: Line, source: Topic, sink: Upsert, pair: _Pair) -> str:
    first, second = (f"offset {each.offset} of {line.topics.said(each.partition)}" for each in pair)
    columns = ", ".join(f"`{column.name} bigint`" for column in truncating_columns(source))
    return (
        f"{sink.name}: the keys at {first} and {second} differ by less than a microsecond, so their rows would merge. "
        f"Change the type to {columns} in the key's format and the sink, or to string if the times are text; give the "
        f"sink a new name; run `ratchet migrate {spec.name}`; and fill the new table with a replay or a snapshot."
    )
