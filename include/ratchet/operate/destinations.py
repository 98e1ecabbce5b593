"""`ratchet detach` and `ratchet attach`: suspend and restore delivery to a destination."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum

from sqlalchemy import Connection, func, update

from ratchet.destinations.port import Mark, Presence, missing_table
from ratchet.errors import DestinationRefused, Fenced, IllegalMove, MarkMoved, RatchetError, StageMismatch
from ratchet.ledger import history, steps
from ratchet.ledger.channel import notify
from ratchet.ledger.connection import Ledger
from ratchet.ledger.rows import DestinationRow, Line
from ratchet.ledger.schema import destinations
from ratchet.ledger.transactions import lock_pipeline, read_line, read_transaction
from ratchet.ledger.work import counted, utc
from ratchet.operate import direct_sinks
from ratchet.operate.attach_checks import Store, check_kept_rows, rebuild_effect
from ratchet.protocol import ownership
from ratchet.protocol.delivery.deliver import Open, follow, opened, undisturbed
from ratchet.protocol.delivery.rows import whole
from ratchet.protocol.halt_report import command_for
from ratchet.sinks import retention
from ratchet.sinks.port import Sink
from ratchet.spec.pipeline import Pipeline


class How(StrEnum):
    """The mode in which a destination is attached."""

    ON = "on"
    """Deliver the missing commits in order."""
    ANEW = "anew"
    """Replace its rows with the sink's current rows."""
    FROM_HERE = "from here"
    """Keep its rows, and deliver only future commits."""


@dataclass(frozen=True)
class Moved:
    """The result of attach or detach: the destination's and pipeline's commit sequence numbers, and the backlog.

    `deleted_rows` counts the rows that a rebuild deletes in the destination. It is None if they cannot be counted.
    """

    pipeline: str
    destination: str
    attached: bool
    step: int
    last: int
    said: str
    dry_run: bool = False
    deleted_rows: int | None = 0


def lines_of(done: Moved) -> list[str]:
    """Format the result as command output."""
    said = [f"{done.pipeline}: {done.destination}: {done.said}"]
    return [*said, "this was a dry run: nothing was changed"] if done.dry_run else said


def detach(ledger: Ledger, pipeline: str, address: str, reason: str, who: str, *, dry_run: bool = False) -> Moved:
    """Stop delivery to a destination, so that the pipeline continues without it.

    For a direct destination the pipeline is paused instead. A delivery that has started may still complete.

    Raises:
        IllegalMove: The destination is unknown or already detached.
    """
    with ledger.begin(dry_run=dry_run) as conn:
        line, of = _locked(conn, pipeline, address)
        if not of.is_attached:
            raise IllegalMove(
                f"{pipeline}: {address} was detached at {utc(of.detached_at)} by {of.detached_by}: {of.detached_why}"
            )
        _set(conn, of, detached_at=func.clock_timestamp(), detached_by=who, detached_why=reason, refusal=None)
        _record(conn, line, of, who, "detach", reason)
        if of.direct and line:
            direct_sinks.pause(conn, line, who)
        last = line.step if line else of.step
        lacks = f"{counted(last - of.step, 'undelivered commit')}" if last > of.step else "no undelivered commits"
        paused = (
            " Until then the pipeline is paused, and only replays run. If the spec no longer has the sink, run "
            f"`ratchet resume {pipeline} --reason …` instead."
            if of.direct
            else ""
        )
        return Moved(
            pipeline,
            address,
            False,
            of.step,
            last,
            f"{'would be ' if dry_run else ''}detached at sequence number {of.step}, with {lacks}. "
            f"Run `{command_for('attach', pipeline, address)}` to resume delivery.{paused}",
            dry_run,
        )


def attach(
    ledger: Ledger,
    spec: Pipeline,
    address: str,
    how: How,
    reason: str,
    who: str,
    opens: Open,
    say: Callable[[str], None] = lambda _: None,
    *,
    with_skipped: bool = False,
    dry_run: bool = False,
) -> Moved:
    """Attach a destination that is detached, or whose commit marker was changed externally.

    ON needs a marker from this ledger, and delivers the later commits as the ledger has them now. ANEW and FROM_HERE
    replace any marker by compare-and-set, and are retried if the pipeline commits meanwhile. ANEW omits skipped rows,
    unless `with_skipped` cancels the skips. The destination's own errors pass through.

    Raises:
        IllegalMove: The mode is unsafe, or another operator attached or detached the destination concurrently.
        MarkMoved: Delivery cannot resume from the destination's marker.
    """
    with ledger.begin() as conn:
        known = known_destination(conn, spec.name, address)
    if known.direct and how is How.ANEW:
        raise direct_sinks.refuse_rebuild(known)
    written: Mark | None = None
    while True:
        omitted: list[str] = []
        lost: dict[str, object] = {}
        surplus: list[int] = []
        deleted: int | None = 0
        with ledger.begin() as conn:
            of = known_destination(conn, spec.name, address)
        # Read the marker first, then the rows and the last sequence number in one snapshot. Otherwise a later commit's
        # rows could be attributed to an earlier one.
        with opened(spec, opens, of) as (sink, _, outside):
            with undisturbed(ledger, outside, of):
                at = outside.mark()
            store = Store(of, outside, at, ownership.check_rows(of, outside, at))
            if how is How.ON and at is not None and store.presence is Presence.MISSING:
                raise missing_table(ownership.label_of(of))
            # Counting can take longer than a ledger transaction may stay idle.
            kept = store.rows_by_txid() if how is How.FROM_HERE else None
            if how is How.ANEW:
                deleted, effect = rebuild_effect(store)
                omitted.append(effect)
            with ledger.snapshot() as conn:
                if at != written:
                    ownership.check_marker(conn, of, outside, at)
                line = read_line(conn, spec.name)
                last = line.step if line else 0
                step = steps.step_of(conn, spec.name, last)
                if how is How.ON:
                    to, since = _place_of(conn, of, at), of.since
                    if not steps.are_there(conn, spec.name, to.step, last):
                        raise MarkMoved(
                            f"{spec.name}: {address} is at sequence number {to.step} of {last}, and some of the "
                            f"missing commits have been pruned. {_restarts(of)}"
                        )
                else:
                    since = line.head if line else 0
                    # Before the first commit there is no token to reuse.
                    to = Mark(last, step.token if step else steps.new_token())
                    content = None
                    if how is How.ANEW:
                        content = whole(conn, sink, since, () if with_skipped else of.skips)
                        omitted += _omitted(conn, spec.name, sink, since, content.skipped)
                    else:
                        warnings, surplus = check_kept_rows(conn, store, kept, sink, since)
                        omitted += warnings + _never_delivered(conn, of, at, last)
                    if of.direct:
                        if skipped := steps.unpublished(conn, spec.name, address):
                            lost = {direct_sinks.LOST: direct_sinks.as_lost(skipped, of.sink)}
                            named = direct_sinks.transactions_named({row.txid for row in skipped})
                            omitted += [
                                f"WARNING: the unpublished rows of {named} {'would be' if dry_run else 'are'} recorded "
                                "as lost; `ratchet replay` writes them again if Kafka still has their records"
                                + ("" if of.can_revise else " and the sink is made revisable")
                            ]
                    if dry_run:
                        outside.check_restart(at, to, content)
                    elif not outside.restart(at, to, content):
                        say(f"{address}: the commit marker changed concurrently; retrying")
                        continue
                    else:
                        written = to
        with ledger.begin(dry_run=dry_run) as conn:
            now, of = _locked(conn, spec.name, address)
            if of.detached_at != known.detached_at:
                raise IllegalMove(
                    f"{spec.name}: {address} was {'attached' if of.is_attached else 'detached'} concurrently by "
                    "another operator. Check `ratchet status`, and repeat the command if it is still needed."
                )
            if how is not How.ON and (now.step if now else 0) != last:
                say(f"{address}: the pipeline committed in the meantime; retrying")
                continue
            back: dict[str, object] = {"detached_at": None, "detached_by": None, "detached_why": None, "refusal": None}
            cancels = with_skipped and how is How.ANEW
            if cancels:
                back["skips"] = []
            if how is not How.ON:
                back["gap_step"] = last if how is How.FROM_HERE else None
            reached = {"step": to.step, "token": to.token, "started": at is not None or how is not How.ON}
            _set(conn, of, **back, **reached, since=since, reached_at=func.clock_timestamp())
            _record(conn, now, of, who, "attach", f"{how}{', with skipped rows' if cancels else ''}: {reason}", **lost)
            direct_sinks.record_surplus(conn, of, surplus, who)
        try:
            sent = [] if dry_run else follow(ledger, spec, opens)
        except RatchetError as error:
            with ledger.begin() as conn:
                now, of = _locked(conn, spec.name, address)
                has_all = of.step >= (now.step if now else 0)
                if not has_all and isinstance(error, StageMismatch | DestinationRefused | MarkMoved | Fenced):
                    # Detach again, or the pipeline would wait forever. Only the code is stored, because the message may
                    # quote a row and the history is never erased.
                    why = f"catch-up delivery failed with {error.code}"
                    _set(conn, of, detached_at=func.clock_timestamp(), detached_by=who, detached_why=why)
                    _record(conn, now, of, who, "detach", why)
                    if of.direct and now:
                        direct_sinks.pause(conn, now, who)
            if not has_all:
                raise
            # After a restore, the destinations are attached one by one. This one has succeeded.
            sent = [f"another destination failed: {error}"]
        if of.direct and not dry_run:
            with ledger.begin() as conn:
                now, _ = _locked(conn, spec.name, address)
                sent += ["the pipeline is resumed"] if now and direct_sinks.resume(conn, spec, now) else []
        lacks = last - to.step
        mode = {How.ON: "resumed", How.ANEW: "rebuilt", How.FROM_HERE: "future commits only"}[how]
        backlog = [f"{counted(lacks, 'commit')} to deliver"] if lacks else []
        said = [f"{'would be ' if dry_run else ''}attached at sequence number {to.step} ({mode})", *backlog, *sent]
        return Moved(spec.name, address, True, to.step, last, "; ".join([*said, *omitted]), dry_run, deleted)


def _never_delivered(conn: Connection, of: DestinationRow, at: Mark | None, last: int) -> list[str]:
    """Describe the commits that --from-here skips."""
    skipped = last - (at.step if at and ownership.is_known(conn, of, at) else of.step)
    return [f"WARNING: it skips {counted(skipped, 'undelivered commit')}"] if skipped and not of.direct else []


def _omitted(conn: Connection, pipeline: str, sink: Sink, head: int, skipped: tuple[str, ...]) -> list[str]:
    """Describe the committed rows that a rebuilt destination lacks."""
    notes: list[str] = []
    if expired := retention.until(conn, pipeline, [sink.table]):
        notes.append(
            f"WARNING: rows of transactions up to {expired} have expired from {sink.name}, so the rebuild removes them "
            "from the destination too"
        )
    if skipped and (count := whole(conn, sink, head).count(skipped)):
        notes.append(f"the rebuild omits {counted(count, 'skipped row')}, which --with-skipped would send")
    return notes


def _restarts(of: DestinationRow) -> str:
    if of.direct:
        return "Attach it with `--from-here`, and replay the transactions that `ratchet verify` then reports."
    rebuild = command_for("attach", of.pipeline, of.destination, "--anew")
    return f"Rebuild it with `{rebuild}`, or use `--from-here` to keep its existing rows."


def _place_of(conn: Connection, of: DestinationRow, at: Mark | None) -> Mark:
    """Return the marker from which delivery resumes. Raises MarkMoved if it is not from this ledger."""
    if at is None and not of.started:
        return Mark(of.step, of.token)
    if at is not None and ownership.is_known(conn, of, at):
        return at
    raise MarkMoved(
        f"{of.pipeline}: {of.destination}: the commit marker ({at or 'missing'}) matches no commit in this ledger, so "
        f"the destination's contents are unknown. {_restarts(of)}"
    )


def known_destination(conn: Connection, pipeline: str, address: str, *, lock: bool = False) -> DestinationRow:
    """Read a destination from the ledger. Raises IllegalMove if there is none."""
    of = steps.destination(conn, pipeline, address, lock=lock)
    if of is None:
        known = ", ".join(each.destination for each in steps.destinations_of(conn, pipeline))
        raise IllegalMove(f"{pipeline} has no destination {address!r}; it has {known or 'none'}")
    return of


def _locked(conn: Connection, pipeline: str, address: str) -> tuple[Line | None, DestinationRow]:
    line = lock_pipeline(conn, pipeline)
    return line, known_destination(conn, pipeline, address, lock=True)


def _set(conn: Connection, of: DestinationRow, **values: object) -> None:
    mine = (destinations.c.pipeline == of.pipeline, destinations.c.destination == of.destination)
    conn.execute(update(destinations).where(*mine).values(values))


def _record(
    conn: Connection, line: Line | None, of: DestinationRow, who: str, move: str, why: str, **more: object
) -> None:
    """Record the action in the latest transaction's history, and notify waiting tasks."""
    if line is None or not line.last_txid:
        return
    row = read_transaction(conn, line.pipeline, line.last_txid, lock=True)
    detail = {"why": why, "destination": of.destination, "step": of.step, "of": line.step, **more}
    history.record(conn, row, who=who, move=move, detail=detail)
    notify(conn, line.pipeline)
