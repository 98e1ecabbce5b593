"""Follows an erasure through its replays and their delivery."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC

from sqlalchemy import Connection, select

from ratchet.destinations import row_ids
from ratchet.destinations.lake import OPTIMIZE_DAG, Lake
from ratchet.features.corrections import remaining_rows, replays
from ratchet.features.corrections.eligibility import Eligibility
from ratchet.features.kept import offline
from ratchet.ledger import destination_gaps, steps
from ratchet.ledger.connection import Ledger
from ratchet.ledger.gaps import Gap, GapCause
from ratchet.ledger.records import record_erasures
from ratchet.ledger.records.record_erasures import NO_TRANSACTION, Entry
from ratchet.ledger.requests import among
from ratchet.ledger.rows import DestinationRow
from ratchet.ledger.schema import SCHEMA, transactions
from ratchet.ledger.transactions import lock_pipeline, lock_rows, read_line
from ratchet.ledger.work import counted
from ratchet.sinks import erasures
from ratchet.sinks.lookup import totals_of
from ratchet.sinks.revisions import exchanged
from ratchet.sinks.revisions.row_changes import RowChanges
from ratchet.sinks.schema import validation
from ratchet.sinks.totals import key_log
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.spec.quoting import command_for, shell_word
from ratchet.values.spans import spans
from ratchet.values.txids import Txids

KEPT_RECORDS = "kept_records"


@dataclass(frozen=True)
class Pending:
    """One reason why an erasure is not complete."""

    message: str
    needs_operator: bool = False


def pending(conn: Connection, pipeline: str, spec: Pipeline | None = None) -> list[Pending]:
    """List what a pipeline's erasures wait for. The reader role may call this."""
    reasons: list[Pending] = []
    if entries := record_erasures.incomplete(conn, pipeline):
        reasons = [*_replays(conn, pipeline, entries), *_deliveries(conn, pipeline, spec, entries)]
        reasons = reasons or [Pending("the maintenance DAG has yet to clear the key logs")]
    return [*reasons, *_remaining(conn, pipeline, spec), *_old_files(conn, pipeline, spec)]


def complete(ledger: Ledger, spec: Pipeline) -> list[str]:
    """Complete the erasures if all are delivered, and return a message if so.

    The ledger logs the keys that a replay deletes, for destinations. These logs are the last copy of an erased key.
    """
    name = spec.name
    with ledger.begin() as conn:
        if not record_erasures.awaits_only_delivery(conn, name):
            return []
        lock_rows(conn, name)
        state = lock_pipeline(conn, name)
        if (
            state is None
            or not record_erasures.awaits_only_delivery(conn, name)
            or validation.find_mismatch(conn, spec)
        ):
            return []
        entries = record_erasures.incomplete(conn, name)
        if steps.behind(conn, state) or any(_deliveries(conn, name, spec, entries)):
            return []
        txids = sorted({entry.txid for entry in entries} - {NO_TRANSACTION})
        logs = _with_leads(conn, name, txids)
        exchanged.forget_txids(conn, name, logs)
        erasures.forget_erased_keys(conn, name)
        for totals in totals_of(spec):
            by_key = erasures.sums_by_txid(conn, name, totals.parent.table, 1, state.head)
            key_log.forget_deleted(conn, totals, [*logs, *_with_leads(conn, name, sorted(by_key))])
        steps.clear_refusals(conn, name)
        lakes = _changed_lakes(conn, spec, entries)
        record_erasures.mark_complete(conn, name, state.step, lakes)
        remaining_rows.recheck(conn, spec)
        sinks = ", ".join(remaining_rows.stored(conn, name))
    subject = f"the erasure from {spans(txids)}" if txids else "the erasure from a sink"
    if sinks:
        return [f"{subject} is delivered, but erased customers still have rows in {sinks}"]
    if lakes:
        return [f"{subject} is delivered, but old files of {', '.join(lakes)} still hold the rows"]
    return [f"{subject} is complete"]


def _with_leads(conn: Connection, pipeline: str, txids: Sequence[int]) -> list[int]:
    """Add the leads of the batches that have replayed these transactions, because they log their changed keys."""
    c = transactions.c
    query = select(c.applied).where(c.pipeline == pipeline, among(c.txid, txids), c.revision > 0)
    results = (result for applied in conn.scalars(query) if applied for result in applied.values())
    return sorted({*txids, *filter(None, (RowChanges.from_applied(each).counted_with for each in results))})


def kept_records_name(spec: Pipeline | None) -> str:
    """Return the argument that selects the kept records. A sink with the usual name takes precedence."""
    is_taken = spec and any(sink.name == KEPT_RECORDS for sink in spec.sinks)
    return f"{SCHEMA}.{KEPT_RECORDS}" if is_taken else KEPT_RECORDS


def in_progress(conn: Connection, pipeline: str, txids: Sequence[int]) -> Txids:
    """Select the transactions whose replay is queued or running."""
    running = (row.txid for row in replays.running(conn, pipeline, txids) if not row.is_release)
    return Txids.of((*running, *replays.queued(conn, pipeline, txids)))


def _changed_lakes(conn: Connection, spec: Pipeline, entries: Sequence[Entry]) -> list[str]:
    """Return the lake tables from which these erasures may have deleted rows."""
    sinks, everywhere = set[str](), False
    for entry in entries:
        step = steps.step_of(conn, spec.name, entry.step or 0) if entry.txid == NO_TRANSACTION else None
        sinks.update(step and step.erased_from or ())
        everywhere |= step is None
    written = {row.destination for row in steps.destinations_of(conn, spec.name) if row.started}
    destinations = (each for sink in spec.sinks if everywhere or sink.name in sinks for each in sink.destinations)
    return [each.address for each in destinations if isinstance(each, Lake) and each.address in written]


def _old_files(conn: Connection, pipeline: str, spec: Pipeline | None) -> Iterator[Pending]:
    declared = {each.address: each for sink in (spec.sinks if spec else ()) for each in sink.destinations}
    for address, times in record_erasures.old_files(conn, pipeline).items():
        lake, row = declared.get(address), steps.destination(conn, pipeline, address)
        if row is None or (spec and not isinstance(lake, Lake)):
            continue
        days = " to ".join(dict.fromkeys(f"{each.astimezone(UTC):%Y-%m-%d}" for each in (times[0], times[-1])))
        action = f"`ratchet optimize {pipeline} {shell_word(address)}`"
        action = f"run {action}" if row.is_attached else f"attach it and run {action}"
        if isinstance(lake, Lake) and lake.upkeep and row.is_attached:
            action = f"the DAG {OPTIMIZE_DAG} removes them, or {action}"
        yield Pending(
            f"old versions of {address} still hold the rows that were erased ({days}). Once the table's retention "
            f"has passed, by default after seven days, {action}"
            + (f". {lake.AFTER_UPKEEP}" if isinstance(lake, Lake) else "")
        )


def _remaining(conn: Connection, pipeline: str, spec: Pipeline | None) -> Iterator[Pending]:
    for sink, references in remaining_rows.stored(conn, pipeline).items():
        position, first = list[str](), min(references)
        txid = first[0]
        if len(first) > 1 and (state := read_line(conn, pipeline)):
            topic, partition = state.topics.place(first[1])
            position = [f"_txid={txid}", f"_topic={topic}", f"_partition={partition}", f"_offset={first[2]}"]
        example = f", starting at {' '.join(position)}" if position else ""
        arguments = [sink, "COLUMN=VALUE"]
        if sink == DEAD_LETTERS:
            arguments = [kept_records_name(spec) if _is_correctable(conn, pipeline, txid) else sink, *position]
        if sink == remaining_rows.RECORDS:
            command = command_for("erase", pipeline, kept_records_name(spec), *position)
            records = counted(len(references), "kept record has", "kept records have")
            yield Pending(
                f"{records} the Kafka key of an erased customer{example}. Run `{command}`", needs_operator=True
            )
            continue
        yield Pending(
            f"{sink} still has {counted(len(references), 'row')} of an erased customer{example}. Run "
            f"`{command_for('erase', pipeline, *arguments)}`, or repeat the erasure to check again",
            needs_operator=True,
        )


def _is_correctable(conn: Connection, pipeline: str, txid: int) -> bool:
    """Return whether an erasure of this transaction's kept records is expected to reach its rows."""
    is_abandoned = record_erasures.outdated(conn, pipeline, txid, txid) - record_erasures.unreplayed(conn, pipeline)
    return offline.is_kept(conn, pipeline, txid) and not (
        is_abandoned or erasures.affected_txids(conn, pipeline, txid, txid)
    )


def _replays(conn: Connection, pipeline: str, entries: Sequence[Entry]) -> Iterator[Pending]:
    if not (txids := Txids.of(entry.txid for entry in entries if entry.step is None)):
        return
    if active := in_progress(conn, pipeline, list(txids)):
        yield Pending(f"the replay of {spans(active)} has not committed yet")
    if stopped := txids - active:
        yield Pending(
            f"the replay of {spans(stopped)} was cancelled or given up, so the sinks still have the rows. Correct any "
            f"error that `ratchet status {pipeline}` shows, and repeat the `ratchet erase` command",
            needs_operator=True,
        )


def _deliveries(conn: Connection, pipeline: str, spec: Pipeline | None, entries: Sequence[Entry]) -> Iterator[Pending]:
    declared = spec and {each.address for sink in spec.sinks for each in sink.destinations}
    for row in steps.destinations_of(conn, pipeline):
        # No replay reaches the others, which the command lists as remaining copies.
        if row.can_revise and (row.is_attached or declared is None or row.destination in declared):
            yield from _delivery(conn, spec, row, entries)


def _delivery(
    conn: Connection, spec: Pipeline | None, row: DestinationRow, entries: Sequence[Entry]
) -> Iterator[Pending]:
    replayed = [(entry.txid, entry.step) for entry in entries if entry.step is not None]
    if any(row.step < step for _, step in replayed):
        if row.is_attached:
            yield Pending(f"{row.destination} has not received the erasure yet")
        else:
            attach = command_for("attach", row.pipeline, row.destination)
            yield Pending(f"{row.destination} is detached and still has the rows. Run `{attach}`", needs_operator=True)
        return
    gaps = list(filter(_may_hold_rows, destination_gaps.read(conn, row)))
    from_sinks = [step for txid, step in replayed if txid == NO_TRANSACTION]
    if any(_misses_step(conn, row, gap, step) for gap in gaps for step in from_sinks):
        remedy = command_for("attach", row.pipeline, row.destination, "--anew")
        yield Pending(f"{row.destination} missed an erasure from its sink. Run `{remedy}`", needs_operator=True)
    elif missed := missed_replays(gaps, entries):
        for txids, remedy in _remedies(conn, spec, row, missed):
            yield Pending(f"{row.destination} missed the replay of {spans(txids)}. {remedy}", needs_operator=True)


def missed_replays(gaps: Sequence[Gap], entries: Sequence[Entry]) -> Txids:
    """Return the transactions whose erasure is among the commits in a destination's gaps."""
    replayed = [(entry.txid, entry.step) for entry in entries if entry.step is not None]
    return Txids.of(
        txid for gap in gaps for txid, step in replayed if txid in gap.txids and step <= (gap.last_step or 0)
    )


def _remedies(
    conn: Connection, spec: Pipeline | None, row: DestinationRow, missed: Txids
) -> Iterator[tuple[Txids, str]]:
    name, state = row.pipeline, read_line(conn, row.pipeline)
    if not row.direct:
        yield missed, f"Run `{command_for('attach', name, row.destination, '--anew')}`"
        return
    barred = Txids.of(Eligibility(conn, spec, state).obstacles(list(missed)) if spec and state else ())
    if rest := missed - barred:
        yield rest, f"Run `{command_for('replay', name, '--from', str(rest.first), '--to', str(rest.last))}`"
    if barred:
        command = command_for("erase", name, row.sink, f"_txid={','.join(map(str, barred))}", "--deleted")
        yield barred, f"It cannot be repeated, so delete the erased rows with the store's own tools and run `{command}`"


def _misses_step(conn: Connection, row: DestinationRow, gap: Gap, number: int) -> bool:
    if not (gap.first_step or 0) <= number <= (gap.last_step or 0):
        return False
    step = steps.step_of(conn, row.pipeline, number)
    return step is None or row.sink in (step.erased_from or ())


def _may_hold_rows(gap: Gap) -> bool:
    """Return whether a destination with this gap may have rows that its sink has deleted."""
    if gap.cause is GapCause.SKIPPED:
        return not all(map(row_ids.txid_of, gap.detail[destination_gaps.ROWS]))
    return gap.cause not in (GapCause.ADDED, GapCause.RECOMPUTED)
