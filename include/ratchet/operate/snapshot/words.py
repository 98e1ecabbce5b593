"""What a person reads of where a line stands: the text to each value and code of `status`."""

from __future__ import annotations

from collections.abc import Iterator

from ratchet.ledger.states import State
from ratchet.ledger.work import clause, counted, name_of, utc
from ratchet.operate.replay import spans
from ratchet.operate.snapshot import staleness
from ratchet.operate.snapshot.status import Reached, Standing, Status, Waits
from ratchet.operate.snapshot.timeline import Bar
from ratchet.operate.snapshot.transaction import Revision
from ratchet.operate.snapshot.versions import describe_summary
from ratchet.protocol.halt_report import command_for, why_halted, why_refused
from ratchet.protocol.pause import behind_of, why_paused
from ratchet.protocol.turns import behind


def lines_of(of: Status) -> list[str]:
    """A pipeline in lines: where the head is, what a person should know, and each unfinished transaction."""
    said = [f"{of.pipeline}: the head is {of.head} of {of.last_txid}, the last commit was {utc(of.committed_at)}"]
    if not of.has_tables:
        said.append(f"  its tables are missing; run `ratchet migrate {of.pipeline}` to create them")
    halt = halt_of(of)
    said += [f"  HALTED: {halt}"] if halt else []
    said += [f"  GIVEN UP: {line}" for line in given_up_of(of)]
    said += [f"  REFUSED: {refusal}" for refusal in refusals_of(of)]
    said += [
        f"  CLEANUP FAILED: {each.cleanup_error} Obsolete staged data remains until a retry succeeds."
        for each in of.destinations
        if each.cleanup_error and each.detached_at is None
    ]
    pause = pause_of(of)
    said += [f"  PAUSED: {pause}"] if pause else []
    said += [f"  {line}" for line in (unattended_of(of),) if line]
    asked = asked_of(of)
    said += [f"  {asked}"] if asked else []
    said += [f"  {line}" for line in (*_other_code(of), next_source_of(of)) if line]
    said += [f"  {destination_of(of.pipeline, each)}" for each in of.destinations]
    said += [f"  committer {call.function} took {call.seconds:.3f} s in the last commit" for call in of.committers]
    for t in of.in_progress:
        named = name_of(t.txid, t.revision)
        said.append(f"  {named}: {t.state}, {t.voted} of {counted(t.slices, 'slice')} voted; {why_of(of, t)}")
    if of.staleness:
        said += [f"  {line}" for line in staleness.describe(of.pipeline, of.staleness)]
        said += [f"  {describe_summary(each, of.staleness.timezone)}" for each in of.transactions]
    return said


def given_up_of(of: Status) -> Iterator[str]:
    """Describe each replay or release that was given up, with its remedies."""
    for each in of.given_up_replays:
        retry = f"`ratchet retry {of.pipeline} {each.txid}` to retry it, or " if each.revision else ""
        yield (
            f"the {'release' if each.is_release else 'replay'} of transaction {each.txid} was given up: "
            f"{clause(each.reason)}; the previous result remains, and the pipeline continues; run {retry}"
            f"`ratchet replay {of.pipeline} --from {each.txid} --cancel --reason …` to dismiss it"
        )


def halt_of(of: Status) -> str | None:
    """Why a line is halted, and the ways out."""
    return next((halt_at(t) for t in of.unfinished if t.txid == of.halt and not t.revision), None)


def halt_at(row: Standing) -> str | None:
    """Why a line is halted at this transaction, and the ways out; None where it is not."""
    return why_halted(row) if row.waits == Waits.PERSON else None


def refusals_of(of: Status) -> list[str]:
    """Describe each delivery that a destination refuses."""
    return [why_refused(of.pipeline, each.destination, each.refusal) for each in of.destinations if each.refusal]


def pause_of(of: Status) -> str | None:
    """Where a person has paused a line, why, and how it goes on."""
    return why_paused(of.pipeline, of.pause) if of.pause else None


def asked_of(of: Status) -> str | None:
    """How many replays and releases are asked for and wait for a run."""
    kinds = ((of.replays - of.releases, "replay"), (of.releases, "release"))
    said = " and ".join(counted(number, kind) for number, kind in kinds if number)
    if not said:
        return None
    return f"{said} {'is' if of.replays == 1 else 'are'} queued for the next runs"


def what_of(of: Revision | Bar) -> str:
    """What a revision is of its transaction."""
    if not of.revision:
        return "the original result"
    if of.releases is None:
        return "replay"
    which = f" whose errors contain {of.releases!r}" if of.releases else ""
    some = "" if of.records is None else f"{of.records:,} of "
    return f"release of {some}{counted(of.letters or 0, 'dead letter')}{which}"


def unattended_of(of: Status) -> str | None:
    """Since when the maintenance was not here."""
    if of.unattended is None:
        return None
    last = f"maintenance last ran at {utc(of.maintained_at)}" if of.maintained_at else "maintenance has never run"
    return f"{last}, so abandoned transactions wait for the next run. Check whether the maintenance DAG is paused."


def next_source_of(of: Status) -> str | None:
    """What has to be planned before keys in other partitions are."""
    waits = of.next_source
    if waits is None:
        return None
    left = [f"{part.topic}-{part.partition} from {part.from_offset} to {part.until_offset}" for part in waits.left]
    begins = f"source generation {waits.source} starts when generation {waits.present} is fully planned"
    return f"{begins}; remaining: {', '.join(left) or 'nothing'}"


def destination_of(pipeline: str, of: Reached) -> str:
    """How far a destination has come, and what a person can do about it."""
    if of.detached_at is not None:
        lacks = f", with {counted(of.last - of.step, 'undelivered commit')}" if of.last > of.step else ""
        return (
            f"{of.destination} (sink {of.sink}): DETACHED since {utc(of.detached_at)} by {of.detached_by}: "
            f"{of.detached_why}; at sequence number {of.step}{lacks}; run "
            f"`{command_for('attach', pipeline, of.destination)}` to resume delivery"
        )
    if of.last > of.step:
        return (
            f"{of.destination} (sink {of.sink}): BEHIND, at sequence number {of.step} of {of.last}, since "
            f"{utc(of.waits_since)}; further commits wait until it catches up"
        )
    skipped = f"; {counted(of.skipped, 'row was', 'rows were')} skipped" if of.skipped else ""
    return f"{of.destination} (sink {of.sink}): up to date at sequence number {of.step}{skipped}"


def notices_of(of: Status) -> Iterator[str]:
    """Of revisions that were asked for: which were given up, and which were done with other code."""
    for asked in of.given_up:
        what = f"the revision of transaction {asked.txid} requested by {asked.who} was given up: {asked.given_up}"
        yield (
            f"{what}; run `ratchet replay {of.pipeline} --from {asked.txid} --cancel --reason …` to remove the request"
        )
    yield from _other_code(of)


def _other_code(of: Status) -> Iterator[str]:
    done: dict[tuple[str | None, str], list[int]] = {}
    for row in of.otherwise:
        done.setdefault((row.asked_code, row.code), []).append(row.txid)
    for (asked_code, code), txids in done.items():
        what = f"the revision of {spans(txids)} was requested with code version {asked_code} but processed with {code}"
        yield f"{what}; if that is the older version, request it again"


def why_of(of: Status, row: Standing) -> str:
    """What has to happen next to an unfinished transaction, and who does it."""
    if row.claim_ended:
        when = f"after `ratchet resume {of.pipeline}` " if of.is_paused_before(row) else ""
        by = f"its run {row.run_id} has ended; {when}the next run of any kind adopts it"
    else:
        by = f"run {row.run_id} is working on it"
    match row.waits:
        case Waits.PERSON:
            return "it has failed, and the pipeline is halted until an operator intervenes"
        case Waits.CLEAR:
            retry = f"`ratchet retry {row.pipeline} {row.txid}`"
            return (
                f"given up: {clause(row.reason)}; the previous result remains, and the pipeline continues; "
                f"run {retry} to retry it"
            )
        case Waits.VOTES:
            return f"{counted(row.slices - row.voted, 'slice has not voted', 'slices have not voted')}; {by}"
        case Waits.RETRY:
            return f"aborted: {clause(row.reason)}; {by}"
        case Waits.COMMIT:
            return f"prepared; ready to commit; {by}" if row.revision else f"prepared; next to commit; {by}"
        case Waits.PAUSE:
            return f"prepared; the pipeline is paused {behind_of(of.pause) if of.pause else 'before it'}; {by}"
        case Waits.TURN:
            first = next((t for t in of.unfinished if t.txid == row.before and not t.revision), None)
            # What is not among the unfinished ones, and has the head before it, is a void that the head passes next.
            waits = behind(first) if first else f"waits for {row.before}, which is {State.VOIDED}"
            return f"prepared; {waits}; {by}"
