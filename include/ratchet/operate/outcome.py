"""The result of an operator action, and its command output."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum

from ratchet.ledger.rows import Pause
from ratchet.ledger.states import State
from ratchet.ledger.topics import LineTopic
from ratchet.ledger.work import OffsetRange, counted, name_of, utc
from ratchet.protocol.offsets.generations import Cause
from ratchet.protocol.pause import pause_position, why_paused


class Move(StrEnum):
    """An operator action, named after its command."""

    RETRY = "retry"
    ABORT = "abort"
    VOID = "void"
    ACCEPT_LOSS = "accept-loss"
    REPARTITIONED = "repartitioned"
    PAUSE_AT = "pause-at"
    RESUME = "resume"


@dataclass(frozen=True)
class Change:
    """The effect of an operator action on one transaction, revision or slice.

    `from_state` is None for a transaction that the action created. It equals `to_state` if only the slices or the
    eligibility for a retry changed. `ranges` were dropped or deferred to the next source generation.
    """

    txid: int
    revision: int
    slice: int | None
    from_state: State | None
    to_state: State
    ranges: tuple[OffsetRange, ...]
    reason: str | None

    def __str__(self) -> str:
        return name_of(self.txid, self.revision)


@dataclass(frozen=True)
class Start:
    """A partition's first offset in a new source generation, and its planned end offset in the previous one."""

    topic: str
    partition: int
    offset: int
    planned_until: int


@dataclass(frozen=True)
class Opened:
    """A new source generation. It starts immediately or, after repartitioning, once the previous one is fully planned.

    `starts` lists the partitions that do not continue from their planned end, or all of them after repartitioning.
    `made_again` lists recreated topics. `passed_over` is a pending generation that this one supersedes.
    """

    source: int
    topics: tuple[LineTopic, ...]
    made_again: tuple[str, ...]
    cause: Cause
    starts: tuple[Start, ...]
    passed_over: int | None = None


@dataclass(frozen=True)
class Left:
    """A topic that the pipeline no longer reads, with the planned end offset of each Kafka partition."""

    topic: str
    planned: Mapping[int, int]


@dataclass(frozen=True)
class Outcome:
    """The effects of an operator action, or the prediction of a dry run.

    `head` is the resulting head, and `committed` lists the txids that the action committed. `failed` is the transaction
    that could not be applied, for the reason in `failed_why`. `opened` is the new source generation, `left` lists
    topics that are no longer read, and `accepted` describes other accepted losses. `pause` is the pause now in effect,
    and `lifted` is the one that was removed or replaced.
    """

    move: Move
    pipeline: str
    changes: tuple[Change, ...]
    head: int
    committed: tuple[int, ...] = ()
    failed: int | None = None
    failed_why: str | None = None
    opened: Opened | None = None
    pause: Pause | None = None
    lifted: Pause | None = None
    left: tuple[Left, ...] = ()
    accepted: str | None = None
    dry_run: bool = False


def lines_of(outcome: Outcome) -> list[str]:
    """Format the result as command output."""
    lines = [line for change in outcome.changes for line in _describe_change(outcome, change)]
    lines += left_lines(outcome.pipeline, outcome.left, dry_run=outcome.dry_run)
    lines += opened_lines(outcome.pipeline, outcome.opened, dry_run=outcome.dry_run) if outcome.opened else []
    lines += [f"{outcome.pipeline}: {outcome.accepted}"] if outcome.accepted else []
    lines += _describe_pause(outcome) if outcome.move in (Move.PAUSE_AT, Move.RESUME) else []
    if outcome.move in _ADVANCING_ACTIONS and not (outcome.changes and all(map(_was_already_voided, outcome.changes))):
        lines.append(_describe_head(outcome))
    return [*lines, "this was a dry run: nothing was changed"] if outcome.dry_run else lines


def losses_of(pipeline: str, change: Change, *, dry_run: bool = False) -> list[str]:
    """Describe each range that is accepted as lost."""
    is_, are = ("would be", "would be") if dry_run else ("is", "are")
    where = f"{change} {is_} VOIDED" if change.slice is None else f"{pipeline}: {change}, slice {change.slice}"
    return [
        f"{where}: {r}, {counted(len(r), 'offset')}, {is_ if len(r) == 1 else are} accepted as lost"
        for r in change.ranges
    ]


def deferral_lines(pipeline: str, change: Change, *, dry_run: bool = False) -> list[str]:
    """Describe each range that a slice defers to the next source generation."""
    defers = "would defer" if dry_run else "defers"
    return [
        f"{pipeline}: {change}, slice {change.slice}, {defers} {r} to the next source generation" for r in change.ranges
    ]


def left_lines(pipeline: str, left: Iterable[Left], *, dry_run: bool = False) -> list[str]:
    """Describe each topic that the pipeline stops reading."""
    lines: list[str] = []
    verb = "would no longer be" if dry_run else "is no longer"
    for topic in left:
        ends = ", ".join(
            f"{topic.topic}-{partition} at {offset}" for partition, offset in sorted(topic.planned.items())
        )
        message = f"topic {topic.topic} {verb} read, and its committed rows remain"
        lines.append(f"{pipeline}: {message}; its planned offsets end at: {ends}")
    return lines


def opened_lines(pipeline: str, opened: Opened, *, dry_run: bool = False) -> list[str]:
    """Describe a new source generation and its starting offsets."""
    number = opened.source
    starts, continues, is_ = ("would start", "would continue", "would be") if dry_run else ("starts", "continues", "is")
    stays = f"source generation {number} {starts}, and previously committed rows remain"
    again = [
        f"topic {each.name} was recreated with id {each.topic_id}"
        for each in opened.topics
        if each.name in opened.made_again
    ]
    messages = {
        Cause.MADE_AGAIN: f"{'; '.join(again)}: {stays}",
        Cause.CUT: f"a log was truncated: {stays}",
        Cause.REPARTITIONED: (
            f"keys are repartitioned from the offsets below: source generation {number} {starts} there once all "
            "earlier offsets are planned; if a key is in both generations, its record in the later one wins"
        ),
    }
    lines = [f"{pipeline}: {messages[opened.cause]}"]
    if opened.passed_over:
        again = f"; declare the repartitioning again with `ratchet repartitioned {pipeline} --reason …`"
        # A recreated topic has no records from before the repartitioning.
        again = again if opened.cause == Cause.CUT else ""
        lines.append(f"{pipeline}: pending source generation {opened.passed_over} {is_} cancelled{again}")
    for start in opened.starts:
        where = f"{start.topic}-{start.partition}"
        lines.append(
            f"{pipeline}: {where} {continues} at offset {start.offset}; it was planned up to {start.planned_until}"
        )
    return lines


_ADVANCING_ACTIONS = (Move.VOID, Move.ACCEPT_LOSS, Move.PAUSE_AT, Move.RESUME)


def _describe_pause(outcome: Outcome) -> list[str]:
    """Describe the pause. A dry run omits its author and time."""
    name, pause, dry = outcome.pipeline, outcome.pause, outcome.dry_run
    if pause is None:
        lines = [f"{name} would be resumed" if dry else f"{name} is resumed"]
    elif dry:
        resumes = f"`ratchet resume {name} --reason …` would resume it"
        lines = [
            f"{name} would be paused {pause_position(pause)}: no later transaction would start or commit; {resumes}"
        ]
    else:
        lines = [why_paused(name, pause)]
    if outcome.lifted:
        before, is_ = outcome.lifted, "is" if dry else "was"
        lines.append(
            f"it {is_} paused {pause_position(before)} by {before.who} since {utc(before.at)}: {before.reason}"
        )
    return lines


def _describe_change(outcome: Outcome, change: Change) -> list[str]:
    subject = f"{outcome.pipeline}: {change}"
    is_beyond = outcome.pause is not None and not change.revision and change.txid > outcome.pause.txid
    next_run = (
        f"after `ratchet resume {outcome.pipeline}` the next run of any kind"
        if is_beyond
        else "the next run of any kind"
    )
    is_ = "would be" if outcome.dry_run else "is"
    match outcome.move:
        case Move.RETRY if outcome.dry_run:
            return [f"{subject} is {change.to_state} and would be retried; {next_run} would continue it"]
        case Move.RETRY:
            return [f"{subject} is {change.to_state} and can be retried; {next_run} continues it"]
        case Move.ABORT if change.revision:
            return [f"{subject} {is_} ABORTED; the previous result remains"]
        case Move.ABORT:
            return [f"{subject} {is_} ABORTED; {next_run} retries it in a new epoch"]
        case Move.VOID if _was_already_voided(change):
            return [f"{change} is already VOIDED: {change.reason}"]
        case Move.VOID:
            # Kafka's control records also occupy offsets.
            lost = f"up to {counted(sum(map(len, change.ranges)), 'record')}"
            return [f"{change} {is_} VOIDED, skipping {lost} in {', '.join(map(str, change.ranges))}"]
        case Move.ACCEPT_LOSS:
            return losses_of(outcome.pipeline, change, dry_run=outcome.dry_run)
        case Move.REPARTITIONED:
            return deferral_lines(outcome.pipeline, change, dry_run=outcome.dry_run)
        case Move.PAUSE_AT | Move.RESUME:
            return []


def _was_already_voided(change: Change) -> bool:
    return change.from_state == State.VOIDED


def _describe_head(outcome: Outcome) -> str:
    is_, committed = ("would be", "would commit") if outcome.dry_run else ("is", "unblocked and committed")
    done = f"; {committed}: {', '.join(map(str, outcome.committed))}" if outcome.committed else ""
    why = (
        f"; {outcome.failed} could not be committed and is left to its own commit task: {outcome.failed_why}"
        if outcome.failed
        else ""
    )
    stops = f", where the pipeline {is_} paused" if outcome.pause and outcome.pause.txid == outcome.head else ""
    return f"the head {is_} {outcome.head}{stops}{done}{why}"
