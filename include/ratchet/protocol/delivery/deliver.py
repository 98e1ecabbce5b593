"""follow: destinations get what is committed, a step at a time, each exactly once; whoever comes goes on."""

from __future__ import annotations

import re
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from math import inf
from time import monotonic
from typing import Literal, cast

from sqlalchemy import func, select, update

from ratchet.destinations import send_lock
from ratchet.destinations.direct import Publisher, Staged
from ratchet.destinations.port import Destination, Mark, Outside, Owner, Presence, Reach, Undecided, missing_table
from ratchet.errors import (
    DestinationRefused,
    MarkMoved,
    RatchetError,
    SettingsError,
    StagedFilesUnusable,
    StageMismatch,
)
from ratchet.ledger import steps
from ratchet.ledger.connection import Ledger, driver_of
from ratchet.ledger.refusals import Refusal, RowReference
from ratchet.ledger.rows import DestinationRow
from ratchet.ledger.schema import destinations
from ratchet.ledger.transactions import read_line
from ratchet.ledger.work import clause
from ratchet.logs import get_logger
from ratchet.protocol import ownership
from ratchet.protocol.delivery import rows as delivery_rows
from ratchet.protocol.delivery.refused_row import identify
from ratchet.protocol.delivery.report import DeliveryReport
from ratchet.protocol.halt_report import command_for
from ratchet.sinks.lookup import sink_of
from ratchet.sinks.port import Sink
from ratchet.spec.pipeline import Pipeline

SEARCH_SECONDS = 30
"""The search for a refused row stops this long after the failed delivery began."""
_VARYING = re.compile(r"\b\w*\d\w*")

Open = Callable[[Destination, Owner], Reach]
"""Opens a destination by its connection."""


def nowhere(destination: Destination, owner: Owner) -> Reach:
    """Where no connection is known: SettingsError."""
    raise SettingsError(
        f"{owner}: {destination.address} has not received earlier commits, and no connection to it is available here. "
        "Retry after a run or the maintenance DAG has delivered them."
    )


def follow(ledger: Ledger, spec: Pipeline, opens: Open) -> list[str]:
    """Bring every attached destination of a pipeline to the last step that is decided; a line for each that has moved.

    1. Give the destination its first mark, where it has none yet.
    2. Read its mark: it must be a step of this ledger, or its start.
    3. Take the rows of the next step from the ledger, or of keys what all steps have made of them that it lacks, and
       have the destination apply them, which compares its mark in the same change and moves it: of several that do this
       at once one succeeds, and the others look again.
    4. Note in the ledger how far it has come. Until that is so nothing more is decided, so that the rows that are read
       for a step are still those of the step.

    One that fails holds up no other; then the first error is raised: MarkMoved, DestinationUnreachable,
    DestinationRefused, or SettingsError where the spec has no such destination. What was applied stays, and the next
    call goes on from there. The ledger keeps a refusal until the delivery succeeds.
    """
    with ledger.begin() as conn:
        line = read_line(conn, spec.name)
        known = [of for of in steps.destinations_of(conn, spec.name) if of.is_attached]
    if line is None:
        return []
    said: list[str] = []
    failed: RatchetError | None = None
    for of in known:
        if of.step < line.step:
            try:
                said += _bring(ledger, spec, opens, of)
            except RatchetError as error:
                failed = failed or error
    if failed:
        for summary in said:
            get_logger().info(summary)
        raise failed
    return said


def look(ledger: Ledger, spec: Pipeline, opens: Open, of: DestinationRow) -> Mark | None:
    """Where a destination is by its own mark, which is held against the ledger as in `follow`, and nothing is changed.

    None where it has none yet, as before its first step. Raises MarkMoved, Undecided, and what destinations raise.
    """
    with opened(spec, opens, of) as (_, _, outside):
        mark = outside.look()
        if mark is None and not of.started:
            ownership.check_rows(of, outside, mark)
            return None
        if mark is not None and ownership.check_rows(of, outside, mark) is Presence.MISSING:
            raise missing_table(ownership.label_of(of))
    return _checked(ledger, of, outside, mark)


@contextmanager
def opened(spec: Pipeline, opens: Open, of: DestinationRow) -> Generator[tuple[Sink, Destination, Outside]]:
    """A destination that the ledger knows, open, and the sink whose rows it gets; SettingsError where the spec has no
    such.
    """
    sink, destination = declared(spec, of)
    with opens(destination, Owner.of(spec, sink)) as outside:
        yield sink, destination, outside


def declared(spec: Pipeline, of: DestinationRow) -> tuple[Sink, Destination]:
    """Look up a destination and its sink in the spec. Raises SettingsError if it is not there."""
    by_address = {each.address: (sink.name, each) for sink in spec.sinks for each in sink.destinations}
    sink_name, destination = by_address.get(of.destination, ("", None))
    if destination is None or sink_name != of.sink:
        raise SettingsError(
            f"{spec.name}: the ledger lists {of.destination} as a destination of {of.sink}, but the spec does not. "
            f"Deploy the spec that declares it, or run `{command_for('detach', spec.name, of.destination)}`."
        )
    return sink_of(spec, of.sink), cast(Destination, destination)


def find_refused(
    ledger: Ledger,
    spec: Pipeline,
    opens: Open,
    of: DestinationRow,
    seconds: float = inf,
    original: DestinationRefused | None = None,
) -> RowReference | None:
    """Identify a row of the next delivery that the destination refuses, without delivering anything."""
    at = Mark(of.step, of.token)
    with opened(spec, opens, of) as (sink, destination, outside):
        with ledger.snapshot() as conn:
            pending = delivery_rows.next_of(conn, of, sink, destination, at)
        if pending is None or isinstance(pending[1], Staged) or not outside.SUPPORTS_TRIALS:
            return None
        known = of.refusal.row if of.refusal and original else None
        return identify(ledger, spec, outside, at, pending[1], seconds, original=original, known=known)


def printable(error: RatchetError) -> str:
    """Return the message without control characters, which PostgreSQL rejects or a terminal would obey."""
    return "".join(character if character.isprintable() else " " for character in str(error))


def _record_refusal(
    ledger: Ledger, spec: Pipeline, opens: Open, of: DestinationRow, error: RatchetError, seconds: float
) -> None:
    """Store the error and the row that causes it. `of` is the destination as the failed delivery saw it."""
    message = printable(error)
    if of.refusal is not None and of.refusal.error == message:
        return
    known = of.refusal.row if of.refusal and of.refusal.code == error.code else None
    # A new timestamp or request id is no reason to repeat a search that found nothing.
    searched = of.refusal and not known and _VARYING.sub("", of.refusal.error) == _VARYING.sub("", message)
    row = known
    if isinstance(error, DestinationRefused) and seconds > 0 and not searched and not of.direct:
        try:
            row = find_refused(ledger, spec, opens, of, seconds, error)
        except Exception as failure:
            # The message may quote values or credentials.
            get_logger().warning(
                f"The search for the row that {of.destination} refuses failed: {type(failure).__name__}"
            )
    with ledger.begin() as conn:
        current = steps.destination(conn, of.pipeline, of.destination, lock=True)
        line, step = read_line(conn, of.pipeline), steps.step_of(conn, of.pipeline, of.step + 1)
        if current is None or line is None or (current.step, current.skips) != (of.step, of.skips):
            # A delivery or a skip has made the error obsolete.
            return
        if not current.is_attached:
            return
        if row is None and known is None and current.refusal and current.refusal.code == error.code:
            # Another process may have found the row meanwhile.
            row = current.refusal.row
        now = conn.execute(select(func.clock_timestamp())).scalar_one()
        refusal = Refusal(now, step.txid if step else line.head, error.code, message, row)
        earlier = current.refusal
        if earlier is not None and (row is None or earlier.row in (None, row)):
            # Messages can differ between attempts, and that must not notify again.
            refusal = replace(refusal, since=earlier.since, notified=earlier.notified)
        steps.set_refusal(conn, current, refusal)


def _bring(ledger: Ledger, spec: Pipeline, opens: Open, of: DestinationRow) -> list[str]:
    at, deadline = Mark(of.step, of.token), monotonic() + SEARCH_SECONDS
    report = DeliveryReport(of.destination)
    try:
        with opened(spec, opens, of) as (sink, destination, outside):
            at = current_mark(ledger, outside, of)
            while True:
                with ledger.begin() as conn:
                    steps.reached(conn, of, at.step, at.token)
                taken = _take(ledger, of, sink, destination, outside, at, report)
                if taken is None:
                    break
                # Where it was not taken somebody else was quicker, or has written there.
                at = taken or current_mark(ledger, outside, of)
    except (DestinationRefused, MarkMoved, StageMismatch) as error:
        attempted = of if at.step == of.step else replace(of, step=at.step, token=at.token, refusal=None)
        # If the ledger fails now, the next attempt records the refusal.
        with suppress(RatchetError):
            _record_refusal(ledger, spec, opens, attempted, error, deadline - monotonic())
        raise
    return [report.summary(at.step - of.step)] if at.step > of.step else []


@contextmanager
def undisturbed(ledger: Ledger, outside: Outside, of: DestinationRow) -> Generator[None]:
    """Wait for a delivery in progress if reading the marker would disturb it, and keep others from starting."""
    with ExitStack() as stack:
        if outside.EXCLUSIVE:
            send_lock.acquire(driver_of(stack.enter_context(ledger.snapshot())), of.pipeline, of.destination)
        yield


def current_mark(ledger: Ledger, outside: Outside, of: DestinationRow) -> Mark:
    """Where the destination is, which is given its first mark where it has none yet."""
    with undisturbed(ledger, outside, of):
        if not of.started:
            with suppress(Undecided):
                # A write in progress implies a marker, which is checked below.
                ownership.check_rows(of, outside, outside.look())
            outside.start(Mark(of.step, of.token))
        stored = outside.mark()
    mark = _checked(ledger, of, outside, stored)
    if not of.started:
        with ledger.begin() as conn:
            steps.started(conn, of)
    return mark


def _checked(ledger: Ledger, of: DestinationRow, outside: Outside, mark: Mark | None) -> Mark:
    """A mark; MarkMoved unless it is a step of this ledger that the destination may be at."""
    start = Mark(of.step, of.token)
    if not of.started and mark != start:
        with ledger.begin() as conn:
            ownership.check_marker(conn, of, outside, mark)
    if mark is not None and (mark == start or (mark.step > of.step and _is_known(ledger, of, mark))):
        return mark
    where = f"{of.pipeline}: {of.destination}"
    if mark is None:
        found = outside.GONE
    elif _is_known(ledger, of, mark):
        found = f"its commit marker went back from {start} to {mark}, so it was replaced by an older copy"
    else:
        found = f"its commit marker is at {mark}, which is unknown to this ledger; the ledger expects {start}"
    remedy = (
        f"Run `{command_for('detach', of.pipeline, of.destination)}` to continue without it, or "
        f"`{command_for('attach', of.pipeline, of.destination, '--anew')}` to rebuild it."
    )
    if of.direct:
        from_here = command_for("attach", of.pipeline, of.destination, "--from-here")
        remedy = f"Restore it, or run `{from_here}` and replay the transactions that `ratchet verify` then reports."
    raise MarkMoved(
        f"{where}: {found}. Another writer has changed the destination, or it or the ledger was restored; nothing was "
        f"sent. {remedy}"
    )


def _is_known(ledger: Ledger, of: DestinationRow, mark: Mark) -> bool:
    with ledger.begin() as conn:
        return ownership.is_known(conn, of, mark)


def _take(
    ledger: Ledger,
    of: DestinationRow,
    sink: Sink,
    destination: Destination,
    outside: Outside,
    at: Mark,
    report: DeliveryReport,
) -> Mark | Literal[False] | None:
    """Have the destination take what comes after `at`: its mark then; False where its mark is not `at` any more.

    None where nothing comes, or the destination is detached. Whether it is, the steps, and the rows are read in one
    snapshot: else rows of a revision that was decided after a detachment could pass for those of the step.
    """
    with ledger.snapshot() as conn:
        now = steps.destination(conn, of.pipeline, of.destination)
        if now is None or not now.is_attached:
            return None
        following = delivery_rows.next_of(conn, now, sink, destination, at)
        if following is None:
            return None
        to, change = following
        if not isinstance(change, Staged) and not outside.apply(at, to, report.track(change)):
            return False
    if isinstance(change, Staged) and not _publish(ledger, cast(Publisher, outside), of, at, to, change):
        return False
    report.add(change, to.step - at.step, outside.written_version)
    return to


def _check_before_first_attempt(
    ledger: Ledger, publisher: Publisher, of: DestinationRow, to: Mark, staged: Staged
) -> None:
    """Check the staged data, unless an earlier attempt may have published part of it."""
    c = destinations.c
    waiting = c.pipeline == of.pipeline, c.destination == of.destination, c.step < to.step
    try:
        publisher.check(staged)
    except StagedFilesUnusable:
        with ledger.begin() as conn:
            if conn.execute(select(c.publishing).where(*waiting)).scalar() != to.step:
                raise
    with ledger.begin() as conn:
        conn.execute(update(destinations).where(*waiting).values(publishing=to.step))


def _publish(ledger: Ledger, publisher: Publisher, of: DestinationRow, at: Mark, to: Mark, staged: Staged) -> bool:
    try:
        if staged.manifests and not publisher.CHECKS_ON_PUBLISH:
            _check_before_first_attempt(ledger, publisher, of, to, staged)
        return publisher.publish(at, to, staged)
    except DestinationRefused as error:
        if publisher.mark() != at:
            # Another process has published the files and removed their manifests.
            return False
        accept = command_for("attach", of.pipeline, of.destination, "--from-here")
        if not of.can_revise:
            if not isinstance(error, StagedFilesUnusable):
                raise
            raise StagedFilesUnusable(
                f"{clause(error)}. Transaction {staged.txid} is committed but not published. Restore the prepared "
                f"work, make the sink revisable so that a replay can rewrite it, or accept the loss with `{accept}`."
            ) from error
        detach, attach = (command_for(action, of.pipeline, of.destination) for action in ("detach", "attach"))
        raise StagedFilesUnusable(
            f"{clause(error)}. Transaction {staged.txid} is committed but not published. If the cause cannot be "
            f"corrected, write its files again with `{detach}`, `ratchet replay {of.pipeline} --from {staged.txid} "
            f"--to {staged.txid} --reason …` and, once that has committed, `{attach}`. If the transaction can no "
            f"longer be replayed, accept the loss with `{accept}`."
        ) from error
