"""tally: whether destinations have as many rows of each transaction as were committed, by counting them there."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from psycopg import sql
from sqlalchemy import Connection, func, select

from ratchet.destinations import row_ids
from ratchet.destinations.port import Mark, Undecided
from ratchet.errors import RatchetError
from ratchet.ledger import schema, steps
from ratchet.ledger.connection import Ledger, driver_of
from ratchet.ledger.faults import Faults
from ratchet.ledger.rows import DestinationRow, Line
from ratchet.ledger.transactions import read_line
from ratchet.ledger.work import counted
from ratchet.protocol.applied import voted
from ratchet.protocol.follow import Open, look, opened
from ratchet.protocol.sending import whole
from ratchet.sinks import erasures, retention
from ratchet.sinks.lookup import sink_of
from ratchet.sinks.port import Check, Sink
from ratchet.spec.pipeline import Pipeline

_TRIES = 3
"""So often a destination is counted that gets steps meanwhile."""

Say = Callable[[str], None]
"""Told how far it has come, in a line."""


@dataclass(frozen=True)
class _Allowance:
    """The audited differences between a destination and the committed row counts."""

    skipped: Counter[int]
    """Rows by txid. They may be present: a delivery that began before the skip can still succeed."""
    erased: Counter[int]
    """Rows by txid, which are present until the operator deletes them."""
    stale_keys: tuple[int, ...] = ()
    """For each key that may have kept an earlier version, the highest txid that this version can have."""


def tally(ledger: Ledger, spec: Pipeline, opens: Open, since: int = 1, say: Say = lambda _: None) -> Iterator[Check]:
    """Count the rows of each destination where it is, and hold them against the ledger, transaction by transaction.

    Of sinks with keys a row counts for the transaction that has changed its key last. Transactions before `since` are
    left out, those that are pruned, and those whose rows have not come by a step of their own: from before there was
    the destination, or before it was last attached `--anew` or `--from-here`. A destination that cannot be asked is a
    fault; one that is detached is none.
    """
    with ledger.snapshot() as conn:
        known = steps.destinations_of(conn, spec.name)
    for of in known:
        if not of.is_attached:
            yield Check(f"{of.destination}: it is detached, and not counted", 0, ())
            continue
        say(f"{spec.name}: {of.destination}")
        try:
            yield _tally(ledger, spec, opens, of.destination, since)
        except RatchetError as error:
            yield Check(f"{of.destination}: rows", 0, (str(error),))


def _tally(ledger: Ledger, spec: Pipeline, opens: Open, address: str, since: int) -> Check:
    for _ in range(_TRIES):
        with ledger.snapshot() as conn:
            line, of = read_line(conn, spec.name), steps.destination(conn, spec.name, address)
            if line is None or of is None or not of.started:
                return Check(f"{address}: nothing was sent yet", 0, ())
            if of.step < line.step:
                # That is a fault of its own, where steps are looked at.
                return Check(f"{address}: it lacks steps, and is not counted", 0, ())
            first = max(since, line.pruned + 1, of.since + 1)
            wanted = _wanted(conn, sink_of(spec, of.sink), line, first)
            allowance = _allowance(conn, sink_of(spec, of.sink), line, of, first)
        try:
            # Not within the snapshot: to count takes a while.
            if look(ledger, spec, opens, of) != Mark(of.step, of.token):
                continue
            with opened(spec, opens, of) as (_, _, outside):
                found = outside.counted()
                if found is None:
                    return Check(f"{address}: rows there cannot be counted", 0, ())
                there = _sum(found)
                if outside.look() != Mark(of.step, of.token):
                    continue
        except Undecided:
            continue
        return _compared(address, first, line, wanted, there, allowance)
    return Check(f"{address}: it takes one step after the other, and was not counted", 0, ())


def _wanted(conn: Connection, sink: Sink, line: Line, first: int) -> Counter[int]:
    """{txid: how many rows of it a destination has}, from the first transaction on."""
    if not sink.key_columns:
        return Counter({one.txid: one.rows for one in voted(conn, line.pipeline, sink, first, line.head)})
    query = sql.SQL("select _txid, count(*) from {} where _txid between {} and {} group by 1")
    asked = query.format(sql.Identifier(*sink.table), first, line.head)
    return Counter(dict(driver_of(conn).execute(asked).fetchall()))


def _sum(found: Iterable[tuple[int, int]]) -> Counter[int]:
    there = Counter[int]()
    for txid, rows in found:
        there[txid] += rows
    return there


def _allowance(conn: Connection, sink: Sink, line: Line, destination: DestinationRow, first: int) -> _Allowance:
    sums = erasures.of(conn, line.pipeline, sink.table, first, line.head)
    erased = Counter({txid: rows for txid, (rows, _) in sums.items()})
    if not destination.skips:
        return _Allowance(Counter(), erased)
    current = _current_skips(conn, sink, line, destination)
    skipped = Counter(txid for txid, _ in current)
    heads = {(row_ids.txid_of(skip.row), row_ids.identity_of(skip.row)): skip.audit_txid for skip in destination.skips}
    if sink.key_columns:
        deletions = {identity: head for (txid, identity), head in heads.items() if not txid and head >= first}
        stale = (*(heads[row] for row in current), *_undelivered(conn, sink, destination, deletions))
        return _Allowance(skipped, erased, stale)
    expired = retention.until(conn, line.pipeline, [sink.table])
    skipped.update(txid for txid, _ in heads.keys() - current if txid <= expired)
    return _Allowance(skipped, erased)


def _current_skips(conn: Connection, sink: Sink, line: Line, destination: DestinationRow) -> set[tuple[int, str]]:
    """Return the txid and identity of each row that the sink still has in its skipped version."""
    c, key = schema.steps.c, sink.key_columns
    query = select(c.txid, func.max(c.step)).where(c.pipeline == line.pipeline, c.revision > 0).group_by(c.txid)
    replays = {txid: step for txid, step in conn.execute(query)}
    last = max(replays.values(), default=0)
    # Renaming a column changes ids too, so versions are compared only after a replay.
    unchanged = {
        s.row for s in destination.skips if s.step >= (last if key else replays.get(row_ids.txid_of(s.row), 0))
    }
    ids = {skip.row for skip in destination.skips}
    matches = row_ids.any_version(unchanged, key) + sql.SQL(" or ") + row_ids.among(ids, key, sink.declared)
    return set(
        whole(conn, sink, line.head).matching([sql.Identifier("_txid"), row_ids.identity(key)], matches, len(ids))
    )


def _undelivered(conn: Connection, sink: Sink, destination: DestinationRow, deletions: dict[str, int]) -> list[int]:
    """Given the head at each skipped deletion by identity, return those that no later delivery has superseded."""
    if not deletions:
        return []
    query = sql.SQL("select {0}, max(_txid) from {1} where {0} = any({2}::text[]) group by 1")
    identity, driver = row_ids.identity(sink.key_columns), driver_of(conn)
    present, touched = (
        dict(driver.execute(query.format(identity, sql.Identifier(*relation), list(deletions))).fetchall())
        for relation in (sink.table, sink.home)
    )
    # A skip covers all transactions that an attachment delivers together.
    c = schema.events.c
    mine = (c.pipeline == destination.pipeline, c.detail["destination"].astext == destination.destination)
    attached = conn.execute(select(func.max(c.txid)).where(*mine, c.move == "attach")).scalar() or 0
    return [
        head for key, head in deletions.items() if key not in present and touched.get(key, 0) <= max(head, attached)
    ]


def _compared(
    address: str, first: int, line: Line, wanted: Counter[int], found: Counter[int], allowance: _Allowance
) -> Check:
    faults = Faults()
    stale_keys, skipped, retained = sorted(allowance.stale_keys), 0, 0
    for txid in sorted(txid for txid in wanted.keys() | found.keys() if txid >= first):
        missing, excused = wanted[txid] - found[txid], allowance.skipped[txid] + allowance.erased[txid]
        stale_keys = [highest for highest in stale_keys if highest >= txid]
        if 0 <= missing <= excused:
            skipped += min(missing, allowance.skipped[txid])
            retained += min(excused - missing, allowance.erased[txid])
        elif 0 < -missing <= len(stale_keys):
            del stale_keys[:-missing]
        else:
            has = f"{counted(found[txid], 'row')} of transaction {txid}"
            audited = f", including {excused:,} skipped or erased" if excused else ""
            faults.add(f"{address} has {has}, but the ledger has {wanted[txid]:,} committed{audited}")
    left_out = f"; 1 to {first - 1} are left out" if first > 1 else ""
    said = f"{address}: rows of transactions {first} to {line.head}{left_out}"
    if skipped:
        said += f"; it lacks {counted(skipped, 'skipped row')}"
    if retained:
        said += f"; it still has {counted(retained, 'erased row')}"
    return Check(said, wanted.total(), tuple(faults.lines))
