"""Where lines stand, and what each unfinished transaction waits for, of any number of pipelines in as many queries."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum

import sqlalchemy as sa
from sqlalchemy import Connection, func, select, true

from ratchet.features.committers.committers import DETAIL, Call
from ratchet.features.corrections import erasures, replays
from ratchet.features.corrections.erasures import Pending
from ratchet.features.gaps import sink_gaps
from ratchet.ledger import history, lags, steps
from ratchet.ledger.connection import Ledger
from ratchet.ledger.database.name_lists import is_one_of
from ratchet.ledger.records import record_erasures
from ratchet.ledger.refusals import Refusal
from ratchet.ledger.rows import DestinationRow, Pause, Replay, Transaction
from ratchet.ledger.rows import PipelineState as Line
from ratchet.ledger.schema import events, heads, pipelines, ranges, slices, targets, topics, transactions
from ratchet.ledger.states import State
from ratchet.ledger.transactions import is_newest, is_unfinished
from ratchet.protocol.failures import unresolved_error
from ratchet.protocol.halt_report import WayOut, refusal_ways_out
from ratchet.protocol.offsets.generations import ends_of
from ratchet.protocol.plan import Course
from ratchet.spec.pipeline import DEAD_LETTERS
from ratchet.status.attention import PipelinePosition as Position
from ratchet.status.attention import read_positions
from ratchet.status.condition import Condition
from ratchet.status.drift import recent_drift
from ratchet.status.gaps import GapReport, reports
from ratchet.status.given_up import GivenUp, is_dismissed, is_requested_again, needing_attention
from ratchet.status.letters import Unreleased, unreleased
from ratchet.status.mirrors.difference import SourceDifference
from ratchet.status.partial_aggregates import PartialAggregate
from ratchet.status.periods.progress import PeriodProgress, period_progress
from ratchet.status.replay_window import ReplayWindow
from ratchet.status.run_rate import ExcessiveRuns, Rate
from ratchet.status.staleness import Staleness
from ratchet.status.topics import NewTopics
from ratchet.status.versions import Summary
from ratchet.values.drift import Drift

SILENCE = timedelta(minutes=5)
"""The maintenance comes every minute; after so long without it, somebody should look."""
OVER = timedelta(minutes=10)
"""The time over which a rate is measured."""
NEWEST = 100
"""A rate is of so many transactions at most, so that it costs the same for every line."""


class Waits(StrEnum):
    """What an unfinished transaction waits for."""

    VOTES = "votes"
    """Slices have not voted."""
    TURN = "turn"
    """Another one is to be committed first."""
    PAUSE = "pause"
    """It is prepared, and beyond the pause."""
    COMMIT = "commit"
    """It is prepared, and its commit is next."""
    RETRY = "retry"
    """It was aborted; the next epoch begins."""
    PERSON = "person"
    """The line is halted there."""
    CLEAR = "clear"
    """A revision that was given up; the old result stays."""


@dataclass(frozen=True)
class Standing:
    """One unfinished transaction or revision: who has it, how many of its slices have voted, what it waits for.

    `before` is the transaction whose turn it is, where that has to come first. Of a release `releases` is which dead
    letters it takes: the text that their errors contain, empty for all.
    """

    pipeline: str
    txid: int
    revision: int
    state: State
    epoch: int
    dag_id: str
    run_id: str
    claim_ended: bool
    voted: int
    slices: int
    failures: int
    opened_at: datetime
    prepared_at: datetime | None
    deadline: datetime | None
    halted_at: datetime | None
    reason: str | None
    waits: Waits
    before: int | None
    releases: str | None
    error: str | None = None
    """The error of the latest failed attempt, until one succeeds. Set only in a pipeline's status."""


@dataclass(frozen=True)
class Left:
    """What a source still has to plan of a partition, before the next one begins."""

    topic: str
    partition: int
    from_offset: int
    until_offset: int


@dataclass(frozen=True)
class NextSource:
    """A source that begins when the present one is planned to its end."""

    source: int
    present: int
    left: tuple[Left, ...]


@dataclass(frozen=True)
class Otherwise:
    """A revision that was done with another code than the one with which it was asked for."""

    txid: int
    asked_code: str | None
    code: str


@dataclass(frozen=True)
class Reached:
    """How far a destination has come: `step` of `last`, since `reached_at`; or who has detached it, when and why.

    `waits_since` is since when it gets nothing although it lacks a step: since that was decided, or since it took the
    one before, whichever was later; None where it has all.

    `refusal` is why the next delivery fails, and `ways_out` has the commands for that. `skipped` counts skipped rows.
    `cleanup_error` is why obsolete staged data, such as a two-phase sink's aborted attempts, could not be removed.
    `next_delivery_at` is set instead of `waits_since` while the lake copy of a keyed sink lags as intended.
    """

    destination: str
    sink: str
    step: int
    last: int
    reached_at: datetime
    waits_since: datetime | None
    detached_at: datetime | None
    detached_by: str | None
    detached_why: str | None
    refusal: Refusal | None = None
    ways_out: tuple[WayOut, ...] = ()
    skipped: int = 0
    cleanup_error: str | None = None
    next_delivery_at: datetime | None = None


@dataclass(frozen=True)
class Status:
    """A pipeline's line at one moment, `at`.

    `halt` is the transaction at which it is halted, `pause` where a person has stopped it. `unattended` is since when
    the maintenance was not here, None where that was some minutes ago at most, and `maintained_at` None where it was
    never here. `replays` is how many revisions are asked for and not begun, `releases` how many of these are releases,
    and `given_up` those that cannot be begun any more.
    """

    pipeline: str
    at: datetime
    topic: str | None
    head: int
    last_txid: int
    compacted: int
    committed_at: datetime | None
    rate: Rate
    halt: int | None
    maintained_at: datetime | None
    unattended: datetime | None
    next_source: NextSource | None
    replays: int
    unfinished: tuple[Standing, ...]
    given_up: tuple[Replay, ...] = ()
    otherwise: tuple[Otherwise, ...] = ()
    pause: Pause | None = None
    destinations: tuple[Reached, ...] = ()
    has_tables: bool = True
    """Whether `migrate` has ever made tables of it."""
    releases: int = 0
    topics: tuple[str, ...] = ()
    """Each by itself; `topic` has the names in one text."""
    left_topics: tuple[str, ...] = ()
    """Those of which nothing more is planned; what was committed of them stays."""
    committers: tuple[Call, ...] = ()
    """The calls in the last commit."""
    given_up_replays: tuple[GivenUp, ...] = ()
    """Every replay and release that was given up, and was neither dismissed nor requested again."""
    staleness: Staleness | None = None
    transactions: tuple[Summary, ...] = ()
    """The newest committed transactions. This and `staleness` need the spec, so `statuses` leaves them empty."""
    excessive_runs: ExcessiveRuns | None = None
    """Set if arriving records start too many small runs. This also needs the spec."""
    drift: tuple[Drift, ...] = ()
    """The topics with undeclared or vanished fields in the newest transactions."""
    periods: PeriodProgress | None = None
    """Set if the pipeline closes periods."""
    undelivered_totals: tuple[str, ...] = ()
    """The destinations that lack totals which a migration has recomputed. Set by `ratchet status`."""
    dead_letters: Unreleased | None = None
    """Set if the pipeline has dead letters that are not acknowledged."""
    gaps: tuple[GapReport, ...] = ()
    """The rows that sinks and destinations lack."""
    replay_window: ReplayWindow | None = None
    """How far back the pipeline can be corrected. Set by `ratchet status`."""
    pending_erasures: tuple[Pending, ...] = ()
    """The erasures that have not reached every sink and destination."""
    new_topics: NewTopics | None = None
    """Set by `ratchet status` if the spec has a `topic_pattern`."""
    source_differences: tuple[SourceDifference, ...] = ()
    """The mirrored tables that differ from their source. Set by `ratchet status`."""
    start_warning: str | None = None
    """Set by `ratchet status` if runs refuse a topic's `begin`, or if that could not be checked."""
    partial_aggregates: tuple[PartialAggregate, ...] = ()
    """The added aggregates that omit earlier transactions. Set by `ratchet status`."""
    conditions: tuple[Condition, ...] = ()
    """The pipeline's state, followed by less severe conditions. Set by `ratchet status` and the page."""

    @property
    def is_paused(self) -> bool:
        """Whether a pause has taken effect, because every transaction before it has finished."""
        return self.pause is not None and self.head >= self.pause.txid

    @property
    def in_progress(self) -> tuple[Standing, ...]:
        """The unfinished transactions, and the revisions that were not given up."""
        return tuple(row for row in self.unfinished if row.waits != Waits.CLEAR)

    @property
    def in_flight(self) -> int:
        """How many transactions are neither committed nor voided, or wait behind one that is not."""
        return self.last_txid - self.head

    def is_paused_before(self, row: Standing) -> bool:
        """Whether this one is beyond the pause; a revision never is."""
        return self.pause is not None and not row.revision and row.txid > self.pause.txid


def status(ledger: Ledger, pipeline: str) -> Status:
    """The line of a pipeline as one snapshot has it; a pipeline that the ledger does not know stands at 0."""
    with ledger.snapshot() as conn:
        return statuses(conn, [pipeline])[pipeline]


def names_of(line: Line) -> list[str]:
    """The names of its topics, without those that it has left."""
    return [each.name for each in line.topics if not each.left]


def known(conn: Connection) -> list[str]:
    """The pipelines that have a line, by name."""
    return list(conn.execute(select(pipelines.c.pipeline).order_by(pipelines.c.pipeline)).scalars())


def statuses(
    conn: Connection, names: Collection[str], over: timedelta = OVER, lines: dict[str, Position] | None = None
) -> dict[str, Status]:
    """The lines of pipelines, in their order; `lines` is what `standings` has said of them in this snapshot."""
    names = list(names)
    lines = read_positions(conn, names) if lines is None else lines
    now: datetime = conn.execute(select(func.clock_timestamp())).scalar_one()
    unfinished, rates, commits = _unfinished(conn, names), _rates(conn, names, now, over), _last_commits(conn, names)
    next_sources, waiting = _next_sources(conn, lines), replays.waiting_of(conn, names)
    given_up, otherwise = replays.given_up(conn, names), replays.committed_with_other_code(conn, names)
    reached, lacking = steps.destinations_of_all(conn, names), steps.lacking(conn, names)
    lagging = lags.current(conn, [each for rows in reached.values() for each in rows])
    made, drift, dead_letters = _migrated(conn, names), recent_drift(conn, names), unreleased(conn, names)
    gaps = sink_gaps.recorded(conn, {name: each.state for name, each in lines.items()})
    erasing = record_erasures.with_pending(conn, names)
    periods, failed = period_progress(conn, names), needing_attention(conn, names)
    found: dict[str, Status] = {}
    for name in names:
        line = lines[name].state if name in lines else None
        last = line.step if line else 0
        places = tuple(
            _reached(of, last, now, lacking.get((name, of.destination)), lagging.get((name, of.destination)))
            for of in reached.get(name, ())
        )
        if line is None:
            nothing = Rate(over.total_seconds(), 0, 0, 0)
            stands = Status(name, now, None, 0, 0, 0, None, nothing, None, None, None, None, 0, (), destinations=places)
            found[name] = replace(stands, has_tables=name in made, periods=periods.get(name))
            continue
        rows = tuple(_standing(line, *row) for row in unfinished.get(name, ()))
        since = line.maintained_at or line.created_at
        committed_at, calls = commits.get(name, (None, ()))
        found[name] = Status(
            name,
            now,
            ", ".join(names_of(line)),
            line.head,
            line.last_txid,
            line.compacted,
            committed_at,
            rates[name],
            min((row.txid for row in rows if row.waits == Waits.PERSON), default=None),
            line.maintained_at,
            since if now - since >= SILENCE else None,
            next_sources.get(name),
            sum(waiting.get(name, (0, 0))),
            rows,
            tuple(row for row in given_up if row.pipeline == name),
            tuple(Otherwise(row.txid, row.asked_code, row.code_hash) for row in otherwise if row.pipeline == name),
            line.pause,
            places,
            name in made,
            waiting.get(name, (0, 0))[1],
            tuple(names_of(line)),
            tuple(each.name for each in line.topics if each.left),
            calls,
            _given_up(failed.get(name, ()), [row for row in given_up if row.pipeline == name]),
            drift=drift.get(name, ()),
            periods=periods.get(name),
            dead_letters=dead_letters.get(name),
            gaps=reports(gaps.get(name, ()), reached.get(name, ())),
            pending_erasures=tuple(erasures.pending(conn, name, None)) if name in erasing else (),
        )
    return found


def _given_up(failed: Sequence[GivenUp], requests: Sequence[Replay]) -> tuple[GivenUp, ...]:
    entries = [GivenUp(row.txid, None, row.given_up or "", row.releases is not None) for row in requests]
    return tuple(sorted([*failed, *entries], key=lambda entry: entry.txid))


def _migrated(conn: Connection, names: Sequence[str]) -> set[str]:
    """Those of which the ledger has tables, a few rows each."""
    return set(conn.execute(select(targets.c.pipeline).where(is_one_of(targets.c.pipeline, names))).scalars())


def _reached(
    of: DestinationRow, last: int, now: datetime, decided_at: datetime | None, lags_until: datetime | None
) -> Reached:
    detached = of.detached_at, of.detached_by, of.detached_why
    times = filter(None, (of.reached_at, decided_at, of.lags_until and min(of.lags_until, now)))
    waits_since = max(times) if of.step < last and not lags_until else None
    ways = refusal_ways_out(of.pipeline, of.destination, of.refusal.code, of.refusal.row) if of.refusal else ()
    return Reached(
        of.destination,
        of.sink,
        of.step,
        last,
        of.reached_at,
        waits_since,
        *detached,
        of.refusal,
        ways,
        len(of.skips),
        of.cleanup_error,
        lags_until if of.step < last else None,
    )


def _unfinished(conn: Connection, names: Sequence[str]) -> dict[str, list[tuple[Transaction, int, int, str | None]]]:
    """{pipeline: [(row, slices that have voted, slices, error)]}, live transactions first."""
    c, part = transactions.c, slices.c
    mine = (part.pipeline == c.pipeline, part.txid == c.txid, part.epoch == c.epoch)
    votes = select(func.count(part.voted_at).label("voted"), func.count().label("slices")).where(*mine).lateral("votes")
    rows = conn.execute(
        select(transactions, votes.c.voted, votes.c.slices, unresolved_error().label("error"))
        .join(votes, true())
        .where(is_one_of(c.pipeline, names), is_unfinished(), is_newest())
        .where(sa.or_(c.halted_at.is_(None), c.revision == 0, ~is_dismissed() & ~is_requested_again()))
        .order_by(c.pipeline, c.revision > 0, c.txid, c.revision)
    )
    found: dict[str, list[tuple[Transaction, int, int, str | None]]] = {}
    for row in rows.mappings():
        found.setdefault(row["pipeline"], []).append((Transaction.of(row), row["voted"], row["slices"], row["error"]))
    return found


def _standing(line: Line, row: Transaction, voted: int, of: int, error: str | None) -> Standing:
    waits, before = Waits.VOTES, None
    if row.halted_at is not None:
        waits = Waits.CLEAR if row.revision else Waits.PERSON
    elif row.state == State.ABORTED:
        waits = Waits.RETRY
    elif row.state == State.PREPARED and not row.revision and line.is_paused_before(row.txid):
        waits = Waits.PAUSE
    elif row.state == State.PREPARED and (row.revision or row.txid <= line.turn):
        waits = Waits.COMMIT
    elif row.state == State.PREPARED:
        waits, before = Waits.TURN, line.turn
    return Standing(
        row.pipeline,
        row.txid,
        row.revision,
        row.state,
        row.epoch,
        row.dag_id,
        row.run_id,
        row.claim_ended,
        voted,
        of,
        row.failures,
        row.opened_at,
        row.prepared_at,
        row.deadline,
        row.halted_at,
        row.reason,
        waits,
        before,
        row.releases,
        error and error.removeprefix(f"{row.pipeline}: "),
    )


def _rates(conn: Connection, names: Sequence[str], now: datetime, over: timedelta) -> dict[str, Rate]:
    """{pipeline: its rate}, of the newest transactions below each head, which an index has at its end."""
    c = transactions.c
    given_up = sa.cast(c.applied[DEAD_LETTERS]["rows"].astext, sa.BigInteger).label("dead_letters")
    newest = (
        select(c.committed_at, c.opened_at, c.records, given_up)
        .where(c.pipeline == heads.c.pipeline, c.txid <= heads.c.txid, c.revision == 0)
        .order_by(c.txid.desc())
        .limit(NEWEST)
        .lateral("newest")
    )
    recent = newest.c.committed_at >= now - over
    query = (
        select(
            heads.c.pipeline,
            func.count().label("looked_at"),
            func.count().filter(recent).label("transactions"),
            func.coalesce(func.sum(newest.c.records).filter(recent), 0).label("records"),
            func.coalesce(func.sum(newest.c.dead_letters).filter(recent), 0).label("dead_letters"),
            func.min(func.coalesce(newest.c.committed_at, newest.c.opened_at)).label("since"),
        )
        .join(newest, true(), isouter=True)
        .where(is_one_of(heads.c.pipeline, names))
        .group_by(heads.c.pipeline)
    )
    found: dict[str, Rate] = {}
    for row in conn.execute(query):
        # Where all of them are recent, those before are as well, and were not counted.
        seconds = (now - row.since if row.transactions == NEWEST else over).total_seconds()
        found[row.pipeline] = Rate(seconds, row.transactions, int(row.records), int(row.dead_letters))
    return found


def _last_commits(conn: Connection, names: Sequence[str]) -> dict[str, tuple[datetime, tuple[Call, ...]]]:
    """{pipeline: when something of it was committed last, revisions among it, and the committers that this called}."""
    c = events.c
    mine = select(c.at, c.detail[DETAIL].label("calls")).where(c.pipeline == heads.c.pipeline, history.IS_COMMIT)
    last = mine.order_by(c.id.desc()).limit(1).lateral("last")
    query = select(heads.c.pipeline, last.c.at, last.c.calls).join(last, true())
    query = query.where(is_one_of(heads.c.pipeline, names))
    return {name: (at, tuple(Call(**call) for call in calls or ())) for name, at, calls in conn.execute(query)}


def _next_sources(conn: Connection, lines: dict[str, Position]) -> dict[str, NextSource]:
    """{pipeline: the source that waits}, of those few of which a person has said that keys are elsewhere."""
    between = [name for name, of in lines.items() if of.is_between]
    if not between:
        return {}
    t, r = topics.c, ranges.c
    known: dict[str, dict[int, dict[int, str]]] = {}
    rows = select(t.pipeline, t.source, t.number, t.topic_id).where(t.pipeline.in_(between))
    for pipeline, source, number, topic_id in conn.execute(rows.order_by(t.pipeline, t.source, t.number)):
        if source >= lines[pipeline].state.source:
            known.setdefault(pipeline, {}).setdefault(source, {})[number] = topic_id
    starts: dict[tuple[str, int], dict[int, int]] = {}
    begun = select(r.pipeline, r.source, r.partition, r.until_offset).where(
        r.pipeline.in_(between), r.txid == sa.literal_column("0")
    )
    for pipeline, number, partition, at in conn.execute(begun):
        starts.setdefault((pipeline, number), {})[partition] = at
    found: dict[str, NextSource] = {}
    for name, of in known.items():
        until = ends_of([*of.items()], lambda number, name=name: starts.get((name, number), {}))
        if until is None:
            continue
        course = Course(lines[name].planned, until)
        names = lines[name].state.topics
        left = tuple(Left(*names.place(p), at, until[p]) for p, at in sorted(course.left.items()))
        present, following, *_ = of
        found[name] = NextSource(following, present, left)
    return found
