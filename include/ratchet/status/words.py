"""The text of `ratchet status`, parts of which the page and `doctor` also show."""

from __future__ import annotations

from collections.abc import Iterator

from ratchet.features.corrections.eligibility import lasting_cause
from ratchet.ledger import letters
from ratchet.ledger.states import State
from ratchet.ledger.work import clause, counted, name_of, utc
from ratchet.protocol.halt_report import why_halted, why_refused
from ratchet.protocol.pause import pause_position, why_paused
from ratchet.protocol.turns import describe_wait
from ratchet.spec.quoting import command_for
from ratchet.status import gaps, replay_window, staleness
from ratchet.status.status import Reached, Standing, Status, Waits
from ratchet.status.timeline import Bar
from ratchet.status.transaction import Revision
from ratchet.status.versions import describe_summary
from ratchet.values.spans import spans


def format_status(status: Status) -> list[str]:
    """Describe a pipeline's head, alerts, destinations and unfinished transactions."""
    last_commit = f"the last commit was {utc(status.committed_at)}" if status.committed_at else "no commit is recorded"
    lines = [f"{status.pipeline}: the head is {status.head} of {status.last_txid}, {last_commit}"]
    lines += [f"  state, without checking Airflow: {each}" for each in status.conditions[:1]]
    lines += [f"  {each}" for each in status.conditions[1:] if each.remedy]
    halt = describe_halt(status)
    lines += [f"  HALTED: {halt}"] if halt else []
    lines += [f"  GIVEN UP: {line}" for line in describe_given_up(status)]
    lines += [f"  REFUSED: {refusal}" for refusal in describe_refusals(status)]
    lines += [
        f"  CLEANUP FAILED: {each.cleanup_error} Obsolete data remains until a retry succeeds."
        for each in status.destinations
        if each.cleanup_error and each.detached_at is None
    ]
    pause = describe_pause(status)
    lines += [f"  {'PAUSED' if status.is_paused else 'PAUSING'}: {pause}"] if pause else []
    if status.dead_letters:
        lines.append(f"  DEAD LETTERS: {status.dead_letters.describe(status.pipeline)}")
    lines += [f"  ERASURE PENDING: {each.message}" for each in status.pending_erasures]
    if excess := status.excessive_runs:
        lines.append(f"  TOO MANY RUNS: {excess.message}. {excess.remedy}")
    lines += [f"  WARNING: {status.start_warning}"] if status.start_warning else []
    lines += [f"  {line}" for line in status.new_topics.describe()] if status.new_topics else []
    lines += [f"  {each}" for each in status.source_differences]
    for drift in status.drift:
        lines += [f"  SCHEMA DRIFT: {line}" for line in (*drift.describe_undeclared(), *drift.describe_vanished())]
    if any(drift.new_name(each.field) for drift in status.drift for each in drift.vanished):
        replay = f"ratchet replay {status.pipeline} --stale --reason …"
        lines.append(f"  after adding a field's other name, fill its column with `{replay}`")
    lines += [f"  {line}" for line in (maintenance_warning(status),) if line]
    lines += [f"  {status.periods.describe(status.at)}"] if status.periods else []
    queued = describe_queue(status)
    lines += [f"  {queued}"] if queued else []
    lines += [f"  {line}" for line in (*_describe_code_mismatches(status), describe_next_generation(status)) if line]
    incomplete = {each.destination for each in status.gaps}
    for each in status.destinations:
        has_gap = each.destination in incomplete and not (each.detached_at or each.skipped or each.last > each.step)
        lines.append(f"  {describe_destination(status.pipeline, each)}{', apart from its gaps' if has_gap else ''}")
    lines += [f"  {line}" for line in gaps.status_lines(status.pipeline, status.gaps)]
    lines += [f"  {each.describe(status.pipeline)}" for each in status.partial_aggregates]
    lines += [f"  committer {call.function} took {call.seconds:.3f} s in the last commit" for call in status.committers]
    for t in status.in_progress:
        name = name_of(t.txid, t.revision)
        lines.append(
            f"  {name}: {t.state}, {t.voted} of {counted(t.slices, 'slice')} finished; {explain_state(status, t)}"
        )
    if status.replay_window:
        lines += [f"  {line}" for line in replay_window.describe(status.pipeline, status.replay_window)]
    if status.staleness:
        lines += [f"  {line}" for line in staleness.describe(status.pipeline, status.staleness)]
        lines += [f"  {describe_summary(each, status.staleness.timezone)}" for each in status.transactions]
    return lines


def describe_given_up(status: Status) -> Iterator[str]:
    """Describe each replay or release that was given up, with its remedies."""
    newest = {(row.txid, row.revision) for row in status.unfinished}
    for each in status.given_up_replays:
        may_succeed = each.revision and not lasting_cause(each.reason)
        retry = f"`ratchet retry {status.pipeline} {each.txid}` to retry it, or " if may_succeed else ""
        remedy = f"run {retry}" if (each.txid, each.revision) in newest or not retry else "request it again, or run "
        yield (
            f"the {'release' if each.is_release else 'replay'} of transaction {each.txid} was given up: "
            f"{clause(each.reason)}; the previous result remains, and the pipeline continues; {remedy}"
            f"`ratchet replay {status.pipeline} --from {each.txid} --cancel --reason …` to dismiss it"
        )


def describe_halt(status: Status) -> str | None:
    """Describe the cause and remedies of the pipeline's halt, if any."""
    return next((describe_halt_at(t) for t in status.unfinished if t.txid == status.halt and not t.revision), None)


def describe_halt_at(row: Standing) -> str | None:
    """Describe the cause and remedies of a halt at this transaction, if any."""
    return why_halted(row) if row.waits == Waits.PERSON else None


def describe_refusals(status: Status) -> list[str]:
    """Describe each delivery that a destination refuses."""
    return [
        why_refused(status.pipeline, each.destination, each.refusal) for each in status.destinations if each.refusal
    ]


def describe_pause(status: Status) -> str | None:
    """Describe the pipeline's pause, if any, and how to resume."""
    return why_paused(status.pipeline, status.pause) if status.pause else None


def describe_queue(status: Status) -> str | None:
    """Describe the number of queued replays and releases, if any."""
    kinds = ((status.replays - status.releases, "replay"), (status.releases, "release"))
    queued = " and ".join(counted(number, kind) for number, kind in kinds if number)
    if not queued:
        return None
    return f"{queued} {'is' if status.replays == 1 else 'are'} queued for the next runs"


def describe_revision(row: Revision | Bar) -> str:
    """Describe a revision as the original result, a replay or a release."""
    if not row.revision:
        return "the original result"
    if row.releases is None:
        return "replay" if row.periods is None else "replay of some dates" if row.periods else "erasure"
    selection = letters.describe(row.releases)
    count = row.records if row.released is None else row.released
    selected = "" if count is None else f"{count:,} of "
    return f"release of {selected}{counted(row.letters or 0, 'dead letter')}{selection}"


def maintenance_warning(status: Status) -> str | None:
    """Return a warning if maintenance has not run recently."""
    if status.unattended is None:
        return None
    last = (
        f"maintenance last ran at {utc(status.maintained_at)}" if status.maintained_at else "maintenance has never run"
    )
    return f"{last}, so abandoned transactions wait for the next run. Check whether the maintenance DAG is paused."


def describe_next_generation(status: Status) -> str | None:
    """Describe the offsets that must be planned before the next source generation starts."""
    pending = status.next_source
    if pending is None:
        return None
    remaining = [
        f"{part.topic}-{part.partition} from {part.from_offset} to {part.until_offset}" for part in pending.left
    ]
    begins = f"source generation {pending.source} starts when generation {pending.present} is fully planned"
    return f"{begins}; remaining: {', '.join(remaining) or 'nothing'}"


def describe_destination(pipeline: str, state: Reached) -> str:
    """Describe a destination's delivery progress, and how to resume it if it is detached."""
    if state.detached_at is not None:
        backlog = f", with {counted(state.last - state.step, 'undelivered commit')}" if state.last > state.step else ""
        return (
            f"{state.destination} (sink {state.sink}): DETACHED since {utc(state.detached_at)} by {state.detached_by}: "
            f"{state.detached_why}; at sequence number {state.step}{backlog}; run "
            f"`{command_for('attach', pipeline, state.destination)}` to resume delivery"
        )
    if state.next_delivery_at:
        return (
            f"{state.destination} (sink {state.sink}): at sequence number {state.step} of {state.last}; its next "
            f"delivery is at {utc(state.next_delivery_at)}, and commits continue"
        )
    if state.last > state.step:
        return (
            f"{state.destination} (sink {state.sink}): BEHIND, at sequence number {state.step} of {state.last}, since "
            f"{utc(state.waits_since)}; further commits wait until it catches up"
        )
    skipped = f"; {counted(state.skipped, 'row was', 'rows were')} skipped" if state.skipped else ""
    return f"{state.destination} (sink {state.sink}): up to date at sequence number {state.step}{skipped}"


def _describe_code_mismatches(status: Status) -> Iterator[str]:
    by_versions: dict[tuple[str | None, str], list[int]] = {}
    for row in status.otherwise:
        by_versions.setdefault((row.asked_code, row.code), []).append(row.txid)
    for (asked_code, code), txids in by_versions.items():
        message = f"the replay of {spans(txids)} was requested with code version {asked_code} but processed with {code}"
        yield f"{message}; if that is the older version, request it again"


def explain_state(status: Status, row: Standing) -> str:
    """Describe what an unfinished transaction is waiting for, and which run will continue it."""
    if row.claim_ended:
        when = f"after `ratchet resume {status.pipeline}` " if status.is_paused_before(row) else ""
        owner = f"its run {row.run_id} has ended; {when}the next run adopts it"
    else:
        owner = f"run {row.run_id} is working on it"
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
            return f"{counted(row.slices - row.voted, 'slice has not finished', 'slices have not finished')}; {owner}"
        case Waits.RETRY:
            return f"aborted: {clause(row.reason)}; {owner}"
        case Waits.COMMIT:
            return f"prepared; ready to commit; {owner}" if row.revision else f"prepared; next to commit; {owner}"
        case Waits.PAUSE:
            position = pause_position(status.pause) if status.pause else "before it"
            return f"prepared; the pipeline is paused {position}; {owner}"
        case Waits.TURN:
            first = next((t for t in status.unfinished if t.txid == row.before and not t.revision), None)
            # A transaction after the head that is not unfinished must be voided, and the head passes it next.
            waits = describe_wait(first) if first else f"waiting for transaction {row.before}, which is {State.VOIDED}"
            return f"prepared; {waits}; {owner}"
