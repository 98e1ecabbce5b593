"""Describes a halt and its recovery options. `halts` finds halts and counts failures."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime
from typing import Protocol

from ratchet.errors import DestinationRefused, StagedFilesUnusable
from ratchet.ledger.refusals import Refusal, RowReference
from ratchet.ledger.work import counted, utc
from ratchet.spec.quoting import command_for


class Stopped(Protocol):
    """The fields needed to describe a halted transaction."""

    @property
    def pipeline(self) -> str: ...
    @property
    def txid(self) -> int: ...
    @property
    def run_id(self) -> str: ...
    @property
    def failures(self) -> int: ...
    @property
    def halted_at(self) -> datetime | None: ...
    @property
    def reason(self) -> str | None: ...


@dataclass(frozen=True)
class WayOut:
    """A recovery option for a halt, with its consequence and its command, if there is one."""

    what: str
    then: str
    command: str | None = None


@dataclass(frozen=True)
class Halt:
    """Where and why a pipeline is halted, as passed to `on_halt` callbacks. `str()` gives a one-line description.

    `code` is the error code of the last attempt, or RAT-405 if none was reported. `dag_id` and `run_id` identify the
    last run that held the transaction. For a private pipeline, `reason` contains no record values.

    If a destination refuses a committed transaction, `destination` is its address and `row` the refused row, if known.
    """

    pipeline: str
    txid: int
    halted_at: datetime
    failures: int
    reason: str
    code: str
    dag_id: str
    run_id: str
    destination: str | None = None
    row: RowReference | None = None

    @property
    def ways_out(self) -> tuple[WayOut, ...]:
        """The operator's recovery options, with the most common first."""
        if self.destination is not None:
            return refusal_ways_out(self.pipeline, self.destination, self.code, self.row)
        return ways_out(self.pipeline, self.txid, self.run_id)

    def __str__(self) -> str:
        if self.destination is not None:
            refusal = Refusal(self.halted_at, self.txid, self.code, self.reason, self.row)
            return why_refused(self.pipeline, self.destination, refusal)
        return why_halted(self)


def refusal_ways_out(pipeline: str, destination: str, code: str, row: RowReference | None) -> tuple[WayOut, ...]:
    """List the operator's options when a destination refuses a delivery."""
    repair = WayOut("correct the cause", "delivery resumes automatically")
    detach = WayOut(
        "detach the destination", "the pipeline continues without it", command_for("detach", pipeline, destination)
    )
    if code == StagedFilesUnusable.code:
        return repair, replace(detach, then="the pipeline pauses until you replay the transaction and attach it again")
    if code != DestinationRefused.code:
        return repair, detach
    what, selector = ("skip the row", ("--row", row.id)) if row else ("name a row to skip", ("COLUMN=VALUE",))
    command = command_for("skip-row", pipeline, destination, *selector)
    return repair, WayOut(what, "the destination receives all other rows", command), detach


def why_refused(pipeline: str, destination: str, refusal: Refusal) -> str:
    """Describe a refusal in one line: the row, the error and the command to run."""
    _, alternative, *_ = refusal_ways_out(pipeline, destination, refusal.code, refusal.row)
    subject = refusal.row or f"transaction {refusal.txid} (no single row was identified as the cause)"
    if refusal.code == StagedFilesUnusable.code:
        # The error has the remedy.
        return f"{destination} is behind since {utc(refusal.since)}. {refusal.code}: {refusal.error}"
    return (
        f"{destination} has not accepted {subject} since {utc(refusal.since)}. "
        f"{refusal.code}: {refusal.error.rstrip('.')}. "
        f"Correct the cause, or {alternative.what} with `{alternative.command}`"
    )


def ways_out(pipeline: str, txid: int, run_id: str) -> tuple[WayOut, ...]:
    """List the operator's options for a halted transaction that `run_id` held last."""
    return (
        WayOut(f"correct the cause and clear run {run_id}", "the transaction is reprocessed"),
        WayOut("correct the cause and retry", "the next run reprocesses it", f"ratchet retry {pipeline} {txid}"),
        WayOut("skip its records", "it commits nothing", f"ratchet void {pipeline} {txid} --reason …"),
    )


def why_halted(row: Stopped) -> str:
    """Describe a halt in one line: the transaction, the time, the cause and the recovery options."""
    clear, retry, void = ways_out(row.pipeline, row.txid, row.run_id)
    failures = counted(row.failures, "failure")
    return (
        f"{row.pipeline} is halted at transaction {row.txid} since {utc(row.halted_at)}, after {failures}: "
        f"{str(row.reason).rstrip('.')}. To recover, {clear.what}, or run `{retry.command}`, or {void.what} with "
        f"`{void.command}`"
    )
