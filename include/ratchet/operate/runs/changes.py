"""Describes what replays and releases have changed, from the row counts and checksums in the ledger."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta

from sqlalchemy import Connection, func, select

from ratchet.ledger.period import Period
from ratchet.ledger.requests import among
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import slices, transactions
from ratchet.ledger.states import State
from ratchet.ledger.work import counted
from ratchet.operate.snapshot.versions import time_ranges_of
from ratchet.protocol.applied import voted
from ratchet.protocol.resends import describe_unsent
from ratchet.sinks.first import First
from ratchet.sinks.lookup import sinks_of, totals_of
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.values.spans import spans

_Results = dict[int, tuple[int, int]]
"""The row count and checksum of each transaction that has rows for a sink."""


def describe_replays(conn: Connection, spec: Pipeline, txids: Sequence[int], since: datetime) -> list[str]:
    """Give the time span, changed sinks and new dead letters of the replays committed at or after `since`."""
    c = transactions.c
    query = select(c.txid, c.applied).where(c.pipeline == spec.name, among(c.txid, txids), c.revision > 0)
    query = query.where(c.state == State.COMMITTED, c.releases.is_(None), c.committed_at >= since)
    revisions = conn.execute(query).all()
    if not (replayed := sorted({row.txid for row in revisions})):
        return []
    before, after = _results(conn, spec, replayed, since), _results(conn, spec, replayed)
    changed = [name for name in after if name != DEAD_LETTERS and before[name] != after[name]]
    # Totals have no checksums, but each commit records how many groups it has changed.
    written = {name for row in revisions if row.applied for name, result in row.applied.items() if result["rows"]}
    changed += [totals.name for totals in totals_of(spec) if totals.name in written]
    counts = ", ".join(
        f"{name} {_count(before[name]):,} → {_count(after[name]):,}{_caveat(spec, name)}" for name in after
    )
    return [
        f"Replayed {describe_span(conn, spec, replayed)}.",
        f"Changed sinks: {', '.join(changed)}." if changed else "Every sink received the same rows as before.",
        *_describe_dead_letters(before[DEAD_LETTERS], after[DEAD_LETTERS]),
        f"Rows before and after: {counts}.",
        *describe_unsent(spec),
    ]


def describe_release(conn: Connection, row: Transaction) -> list[str]:
    """Count the dead letters that a committed release has processed, and those that it has produced again."""
    c = slices.c
    query = select(func.sum(c.records), func.sum(c.dead_letters))
    counts = conn.execute(query.where(c.pipeline == row.pipeline, c.txid == row.txid, c.epoch == row.epoch)).one()
    taken, failed = (int(count or 0) for count in counts)
    released = f"Released {max(taken - failed, 0):,} of {counted(taken, 'dead letter')} of transaction {row.txid}"
    return [f"{released}; {failed:,} failed again." if failed else f"{released}."]


def describe_span(conn: Connection, spec: Pipeline, txids: Sequence[int]) -> str:
    """Name transactions together with the range of their records' timestamps."""
    known = time_ranges_of(conn, spec.name, txids, spec.event_column)
    times = [time.astimezone(UTC) for each in known.values() for time in (each.earliest, each.latest) if time]
    if not times:
        return spans(txids)
    # A period excludes its end.
    period = Period(min(times), max(times) + timedelta(seconds=1)).describe(spec.timezone)
    unknown = "" if len(known) == len(txids) else " and others that were not recorded"
    return f"{spans(txids)}, with {spec.time_label} from {period}{unknown}"


def describe_rows(conn: Connection, spec: Pipeline, txids: Sequence[int], *, as_loaded: bool = False) -> str:
    """List the number of rows that the transactions give each sink. `as_loaded` omits a First's duplicates."""
    counts: list[str] = []
    for name, results in _results(conn, spec, txids).items():
        caveat = _caveat(spec, name)
        inserted = _count_inserted(conn, spec.name, name, txids) if caveat and as_loaded else None
        counts.append(f"{name} {_count(results):,}{caveat}" if inserted is None else f"{name} {inserted:,}")
    return ", ".join(counts)


def _caveat(spec: Pipeline, sink: str) -> str:
    """Votes count a First's rows before the commit drops duplicates from other batches."""
    return " (may count duplicates)" if sink != DEAD_LETTERS and isinstance(spec.sink(sink), First) else ""


def _count_inserted(conn: Connection, pipeline: str, sink: str, txids: Sequence[int]) -> int | None:
    """Count the rows that loads have added to a First, or return None if one has not recorded that."""
    c = transactions.c
    query = select(c.applied[sink]).where(c.pipeline == pipeline, among(c.txid, txids), c.revision == 0)
    counts = [applied.get("inserted") for applied in conn.scalars(query) if applied and applied["rows"]]
    return None if None in counts else sum(counts)


def _describe_dead_letters(before: _Results, after: _Results) -> list[str]:
    lines: list[str] = []
    if new := {txid: result for txid, result in after.items() if txid not in before}:
        lines.append(f"New dead letters: {_count(new):,} in {spans(new)}.")
    # The replaced dead letters are gone, so the number of new ones among these is unknown.
    if different := {txid: result for txid, result in after.items() if before.get(txid, result) != result}:
        previous = _count({txid: before[txid] for txid in different})
        lines.append(f"Different dead letters in {spans(different)}: {previous:,} → {_count(different):,}.")
    return lines


def _results(
    conn: Connection, spec: Pipeline, txids: Sequence[int], before: datetime | None = None
) -> dict[str, _Results]:
    wanted = set(txids)
    return {
        sink.name: {
            result.txid: (result.rows, result.checksum)
            for result in voted(conn, spec.name, sink, min(txids), max(txids), before)
            if result.txid in wanted and result.rows
        }
        for sink in sinks_of(spec)
    }


def _count(results: _Results) -> int:
    return sum(rows for rows, _ in results.values())
