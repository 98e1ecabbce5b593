"""Delivers each commit to each destination exactly once. Any process can resume an interrupted delivery."""

from __future__ import annotations

import re
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from datetime import timedelta
from math import inf
from time import monotonic
from typing import Literal, cast

from sqlalchemy import func, select, update

from ratchet.destinations import send_lock
from ratchet.destinations.content import Change
from ratchet.destinations.direct import Publisher, Staged
from ratchet.destinations.lake import Lake
from ratchet.destinations.port import Destination, Mark, Outside, Owner, Presence, Reach, Undecided, missing_table
from ratchet.errors import (
    DestinationRefused,
    MarkMoved,
    RatchetError,
    SettingsError,
    StagedFilesUnusable,
    StageMismatch,
)
from ratchet.features.delivery import cleanup_errors, ownership
from ratchet.features.delivery import rows as delivery_rows
from ratchet.features.delivery.gaps import fill_delivered
from ratchet.features.delivery.refused_row import identify
from ratchet.features.delivery.report import DeliveryReport
from ratchet.ledger import lags, steps
from ratchet.ledger.connection import Ledger, driver_of
from ratchet.ledger.refusals import Refusal, RowReference
from ratchet.ledger.rows import DestinationRow
from ratchet.ledger.schema import destinations
from ratchet.ledger.transactions import read_line
from ratchet.ledger.work import clause
from ratchet.logs import get_logger, progress_step
from ratchet.sinks.lookup import sink_of
from ratchet.sinks.port import Sink
from ratchet.sinks.summaries import summarize_table
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.quoting import command_for

SEARCH_SECONDS = 30
"""The search for a refused row stops this long after the failed delivery began."""
_SUMMARIZE_ROWS = 100_000
"""Commits of this size fill a table faster than autovacuum summarizes its index."""
_VARYING = re.compile(r"\b\w*\d\w*")

Open = Callable[[Destination, Owner], Reach]
"""Opens a destination's client through its connection."""


def no_connections(destination: Destination, owner: Owner) -> Reach:
    """The opener for callers that have no connections. Always raises SettingsError."""
    raise SettingsError(
        f"{owner}: {destination.address} has not received earlier commits, and no connection to it is available here. "
        "Retry after a run or the maintenance DAG has delivered them."
    )


def deliver_pending(
    ledger: Ledger, spec: Pipeline, opens: Open, *, first: str | None = None, may_lag: bool = False
) -> list[str]:
    """Deliver all pending commits to the attached destinations, and return a summary for each one that advanced.

    1. Store the destination's first commit marker, if it has none.
    2. Read its marker, which must be its starting point or a commit of this ledger.
    3. Read the rows of the next commit or, for a keyed sink, the current state of the keys that all pending commits
       touched. The destination applies them, and compares and moves its marker, atomically. Of several concurrent
       processes one succeeds, and the others read the marker again.
    4. Record the new position in the ledger. Commits wait until then, unless the destination may lag.

    A failing destination does not hold up the others. The first error is raised afterwards: MarkMoved,
    DestinationUnreachable, DestinationRefused, or SettingsError if the spec lacks the destination. The next call
    resumes after the commits that were applied. The ledger keeps a refusal until the delivery succeeds.

    The destination with the address `first` goes first, so that no other error hides its own. With `may_lag`, the lake
    copy of a keyed sink is left out until its wait has ended, and its delivery starts the next wait.
    """
    with ledger.begin() as conn:
        state = read_line(conn, spec.name)
        attached = [target for target in steps.destinations_of(conn, spec.name) if target.is_attached]
        attached = lags.excluding(conn, attached) if may_lag else attached
    if state is None:
        return []
    summaries: list[str] = []
    first_error: RatchetError | None = None
    for target in sorted(attached, key=lambda target: target.destination != first):
        if target.step < state.step:
            try:
                with progress_step(f"delivering to {target.destination}"):
                    summaries += _catch_up(ledger, spec, opens, target, may_lag=may_lag)
            except RatchetError as error:
                first_error = first_error or error
    if first_error:
        for summary in summaries:
            get_logger().info(summary)
        raise first_error
    return summaries


def deliver_lagging(ledger: Ledger, spec: Pipeline, opens: Open) -> None:
    """Try to bring the lake copies that lag up to date. A failure is not stored, because the caller may only read."""
    with ledger.snapshot() as conn:
        state, targets = read_line(conn, spec.name), steps.destinations_of(conn, spec.name)
    for target in targets:
        if state and target.lags_until and target.is_attached and target.step < state.step:
            with suppress(RatchetError):
                _catch_up(ledger, spec, opens, target, may_lag=False, stores_refusal=False)


def peek_marker(ledger: Ledger, spec: Pipeline, opens: Open, target: DestinationRow) -> Mark | None:
    """Read a destination's commit marker and validate it against the ledger, without changing anything.

    Returns None if it has no marker yet. Raises MarkMoved, Undecided, and the destination's own errors.
    """
    with open_destination(spec, opens, target) as (_, _, client):
        mark = client.look()
        if mark is None and not target.started:
            ownership.check_rows(target, client, mark)
            return None
        if mark is not None and ownership.check_rows(target, client, mark) is Presence.MISSING:
            raise missing_table(ownership.label_of(target))
    return _validate_marker(ledger, target, client, mark)


@contextmanager
def open_destination(
    spec: Pipeline, opens: Open, target: DestinationRow
) -> Generator[tuple[Sink, Destination, Outside]]:
    """Yield a destination's sink, declaration and open client. Raises SettingsError if the spec lacks it."""
    sink, destination = find_declaration(spec, target)
    with opens(destination, Owner.of(spec, sink)) as client:
        yield sink, destination, client


def find_declaration(spec: Pipeline, target: DestinationRow) -> tuple[Sink, Destination]:
    """Look up a destination and its sink in the spec. Raises SettingsError if it is not there."""
    by_address = {each.address: (sink.name, each) for sink in spec.sinks for each in sink.destinations}
    sink_name, destination = by_address.get(target.destination, ("", None))
    if destination is None or sink_name != target.sink:
        raise SettingsError(
            f"{spec.name}: the ledger lists {target.destination} as a destination of {target.sink}, but the spec does "
            f"not. Deploy the spec that declares it, or run `{command_for('detach', spec.name, target.destination)}`."
        )
    return sink_of(spec, target.sink), cast(Destination, destination)


def find_refused(
    ledger: Ledger,
    spec: Pipeline,
    opens: Open,
    target: DestinationRow,
    seconds: float = inf,
    original: DestinationRefused | None = None,
) -> RowReference | None:
    """Identify a row of the next delivery that the destination refuses, without delivering anything."""
    at = Mark(target.step, target.token)
    with open_destination(spec, opens, target) as (sink, destination, client):
        with ledger.snapshot() as conn:
            pending = delivery_rows.next_change(conn, target, sink, destination, at)
        if pending is None or isinstance(pending[1], Staged) or not client.SUPPORTS_TRIALS:
            return None
        known = target.refusal.row if target.refusal and original else None
        return identify(ledger, spec, client, at, pending[1], seconds, original=original, known=known)


def printable(error: RatchetError) -> str:
    """Return the message without control characters, which PostgreSQL rejects or a terminal would obey."""
    return "".join(character if character.isprintable() else " " for character in str(error))


def _record_refusal(
    ledger: Ledger, spec: Pipeline, opens: Open, target: DestinationRow, error: RatchetError, seconds: float
) -> None:
    """Store the error and the row that causes it. `target` is the destination as the failed delivery saw it."""
    message = printable(error)
    if target.refusal is not None and target.refusal.error == message:
        return
    known = target.refusal.row if target.refusal and target.refusal.code == error.code else None
    # A new timestamp or request id is no reason to repeat a search that found nothing.
    searched = target.refusal and not known and _VARYING.sub("", target.refusal.error) == _VARYING.sub("", message)
    row = known
    if isinstance(error, DestinationRefused) and seconds > 0 and not searched and not target.direct:
        try:
            row = find_refused(ledger, spec, opens, target, seconds, error)
        except Exception as failure:
            # The message may quote values or credentials.
            get_logger().warning(
                f"The search for the row that {target.destination} refuses failed: {type(failure).__name__}"
            )
    with ledger.begin() as conn:
        current = steps.destination(conn, target.pipeline, target.destination, lock=True)
        state, step = read_line(conn, target.pipeline), steps.step_of(conn, target.pipeline, target.step + 1)
        if current is None or state is None or (current.step, current.skips) != (target.step, target.skips):
            # A delivery or a skip has made the error obsolete.
            return
        if not current.is_attached:
            return
        if row is None and known is None and current.refusal and current.refusal.code == error.code:
            # Another process may have found the row meanwhile.
            row = current.refusal.row
        now = conn.execute(select(func.clock_timestamp())).scalar_one()
        refusal = Refusal(now, step.txid if step else state.head, error.code, message, row)
        earlier = current.refusal
        if earlier is not None and (row is None or earlier.row in (None, row)):
            # Messages can differ between attempts, and that must not notify again.
            refusal = replace(refusal, since=earlier.since, notified=earlier.notified)
        steps.set_refusal(conn, current, refusal)


def _catch_up(
    ledger: Ledger, spec: Pipeline, opens: Open, target: DestinationRow, *, may_lag: bool, stores_refusal: bool = True
) -> list[str]:
    at, deadline = Mark(target.step, target.token), monotonic() + SEARCH_SECONDS
    report = DeliveryReport(target.destination)
    if target.lags_until:
        # If this delivery fails, commits wait for it.
        with ledger.begin() as conn:
            lags.end(conn, target)
    try:
        with open_destination(spec, opens, target) as (sink, destination, client):
            at = current_mark(ledger, client, target)
            cleanup_errors.clear_if_upkeep_is_off(ledger, target, destination)
            may_lag = may_lag and isinstance(destination, Lake) and bool(sink.key_columns)
            started = monotonic()
            while True:
                with ledger.begin() as conn:
                    fill_delivered(conn, sink, target, at)
                    steps.reached(conn, target, at.step, at.token)
                    if may_lag and report.has_delivered:
                        lags.start(conn, target, timedelta(seconds=monotonic() - started))
                        break
                delivered = _deliver_next(ledger, target, sink, destination, client, at, report)
                if delivered is None:
                    break
                # False means that another process has delivered first or has written to the destination.
                at = delivered or current_mark(ledger, client, target)
    except (DestinationRefused, MarkMoved, StageMismatch) as error:
        if not stores_refusal:
            raise
        if isinstance(error, MarkMoved) and (current := _restarted(ledger, target, at)):
            return _catch_up(ledger, spec, opens, current, may_lag=may_lag) if current.is_attached else []
        attempted = target if at.step == target.step else replace(target, step=at.step, token=at.token, refusal=None)
        # If the ledger fails now, the next attempt records the refusal.
        with suppress(RatchetError):
            _record_refusal(ledger, spec, opens, attempted, error, deadline - monotonic())
        raise
    return [report.summary(at.step - target.step)] if at.step > target.step else []


def _restarted(ledger: Ledger, target: DestinationRow, at: Mark) -> DestinationRow | None:
    """Return the destination's current state if `attach` may have replaced the marker that a delivery expected."""
    with ledger.begin() as conn:
        current = steps.destination(conn, target.pipeline, target.destination)
    return current if current and (not current.is_attached or current.token not in (target.token, at.token)) else None


@contextmanager
def exclude_deliveries(ledger: Ledger, client: Outside, target: DestinationRow) -> Generator[None]:
    """Wait for a delivery in progress if reading the marker would disturb it, and keep others from starting."""
    with ExitStack() as stack:
        if client.EXCLUSIVE:
            send_lock.acquire(driver_of(stack.enter_context(ledger.snapshot())), target.pipeline, target.destination)
        yield


def current_mark(ledger: Ledger, client: Outside, target: DestinationRow) -> Mark:
    """Return the destination's validated commit marker, after storing the first one if it has none."""
    with exclude_deliveries(ledger, client, target):
        if not target.started:
            with suppress(Undecided):
                # A write in progress implies a marker, which is checked below.
                ownership.check_rows(target, client, client.look())
            client.start(Mark(target.step, target.token))
        stored = client.mark()
    mark = _validate_marker(ledger, target, client, stored)
    if not target.started:
        with ledger.begin() as conn:
            steps.started(conn, target)
    return mark


def _validate_marker(ledger: Ledger, target: DestinationRow, client: Outside, mark: Mark | None) -> Mark:
    """Return the marker. Raises MarkMoved unless it is the recorded position or a later commit of this ledger."""
    start = Mark(target.step, target.token)
    if not target.started and mark != start:
        with ledger.begin() as conn:
            ownership.check_marker(conn, target, client, mark)
    if mark is not None and (mark == start or (mark.step > target.step and _is_known(ledger, target, mark))):
        return mark
    where = f"{target.pipeline}: {target.destination}"
    if mark is None:
        problem = client.GONE
    elif _is_known(ledger, target, mark):
        problem = f"its commit marker went back from {start} to {mark}, so it was replaced by an older copy"
    else:
        problem = f"its commit marker is at {mark}, which is unknown to this ledger; the ledger expects {start}"
    remedy = (
        f"Run `{command_for('detach', target.pipeline, target.destination)}` to continue without it, or "
        f"`{command_for('attach', target.pipeline, target.destination, '--anew')}` to rebuild it."
    )
    if target.direct:
        from_here = command_for("attach", target.pipeline, target.destination, "--from-here")
        replay = " and replay the transactions that `ratchet verify` then reports" if target.can_revise else ""
        remedy = f"Restore it, or run `{from_here}`{replay}."
    raise MarkMoved(
        f"{where}: {problem}. Another writer has changed the destination, or it or the ledger was restored; nothing "
        f"was sent. {remedy}"
    )


def _is_known(ledger: Ledger, target: DestinationRow, mark: Mark) -> bool:
    with ledger.begin() as conn:
        return ownership.is_known(conn, target, mark)


def _deliver_next(
    ledger: Ledger,
    target: DestinationRow,
    sink: Sink,
    destination: Destination,
    client: Outside,
    at: Mark,
    report: DeliveryReport,
) -> Mark | Literal[False] | None:
    """Deliver the change after `at`, and return the new marker, or False if the marker is no longer `at`.

    Returns None if nothing is pending or the destination is detached. Its state, the commits and the rows are read in
    one snapshot, or rows of a replay that committed after a detach could be mistaken for those of an earlier commit.
    """
    with ledger.snapshot() as conn:
        current = steps.destination(conn, target.pipeline, target.destination)
        if current is None or not current.is_attached:
            return None
        pending = delivery_rows.next_change(conn, current, sink, destination, at)
        if pending is None:
            return None
        to, change = pending
        if isinstance(change, Change) and change.rows >= _SUMMARIZE_ROWS:
            summarize_table(ledger, change.relation)
        if not isinstance(change, Staged) and not client.apply(at, to, report.track(change)):
            return False
    if isinstance(change, Staged) and not _publish(ledger, cast(Publisher, client), target, at, to, change):
        return False
    report.add(change, to.step - at.step, client.written_version)
    return to


def _check_before_first_attempt(
    ledger: Ledger, publisher: Publisher, target: DestinationRow, to: Mark, staged: Staged
) -> None:
    """Check the staged data, unless an earlier attempt may have published part of it."""
    c = destinations.c
    waiting = c.pipeline == target.pipeline, c.destination == target.destination, c.step < to.step
    try:
        publisher.check(staged)
    except StagedFilesUnusable:
        with ledger.begin() as conn:
            if conn.execute(select(c.publishing).where(*waiting)).scalar() != to.step:
                raise
    with ledger.begin() as conn:
        conn.execute(update(destinations).where(*waiting).values(publishing=to.step))


def _publish(ledger: Ledger, publisher: Publisher, target: DestinationRow, at: Mark, to: Mark, staged: Staged) -> bool:
    try:
        if staged.manifests and not publisher.CHECKS_ON_PUBLISH:
            _check_before_first_attempt(ledger, publisher, target, to, staged)
        return publisher.publish(at, to, replace(staged, ledger=ledger))
    except DestinationRefused as error:
        with exclude_deliveries(ledger, publisher, target):
            mark = publisher.mark()
        if mark != at:
            # Another process has published the files and removed their manifests.
            return False
        accept = command_for("attach", target.pipeline, target.destination, "--from-here")
        if not target.can_revise:
            if not isinstance(error, StagedFilesUnusable):
                raise
            replay = "" if publisher.EXCLUSIVE else " make the sink revisable so that a replay can rewrite it,"
            raise StagedFilesUnusable(
                f"{clause(error)}. Transaction {staged.txid} is committed but not published. Restore the prepared "
                f"work,{replay} or accept the loss with `{accept}`."
            ) from error
        detach, attach = (command_for(action, target.pipeline, target.destination) for action in ("detach", "attach"))
        raise StagedFilesUnusable(
            f"{clause(error)}. Transaction {staged.txid} is committed but not published. If the cause cannot be "
            f"corrected, write its files again with `{detach}`, `ratchet replay {target.pipeline} --from {staged.txid} "
            f"--to {staged.txid} --reason …` and, once that has committed, `{attach}`. If the transaction can no "
            f"longer be replayed, accept the loss with `{accept}`."
        ) from error
