"""`ratchet detach` and `ratchet attach`: suspend and restore delivery to a destination."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum

from sqlalchemy import Connection, func, update

from ratchet.destinations.port import Mark, Presence, missing_table
from ratchet.errors import DestinationRefused, Fenced, IllegalMove, MarkMoved, RatchetError, StageMismatch
from ratchet.ledger import history, periods, steps
from ratchet.ledger.channel import notify
from ratchet.ledger.connection import Ledger
from ratchet.ledger.rows import DestinationRow, Line
from ratchet.ledger.schema import destinations
from ratchet.ledger.transactions import lock_pipeline, read_line, read_transaction
from ratchet.ledger.work import counted, utc
from ratchet.operate.delivery import direct_sinks, undelivered_totals
from ratchet.operate.delivery.attach_checks import Store, check_kept_rows, rebuild_effect
from ratchet.protocol import ownership
from ratchet.protocol.delivery.deliver import Open, deliver_pending, exclude_deliveries, open_destination
from ratchet.protocol.delivery.rows import all_rows, check_backlog
from ratchet.protocol.eligibility import Eligibility
from ratchet.protocol.halt_report import command_for
from ratchet.sinks import retention
from ratchet.sinks.port import Sink
from ratchet.spec.pipeline import Pipeline

UNCHECKED = "not checked: whether the destination accepts the rows"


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


def lines_of(result: Moved) -> list[str]:
    """Format the result as command output."""
    lines = [f"{result.pipeline}: {result.destination}: {result.said}"]
    return [*lines, "this was a dry run: nothing was changed"] if result.dry_run else lines


def detach(ledger: Ledger, pipeline: str, address: str, reason: str, who: str, *, dry_run: bool = False) -> Moved:
    """Stop delivery to a destination, so that the pipeline continues without it.

    For a direct destination the pipeline is paused instead. A delivery that has started may still complete.

    Raises:
        IllegalMove: The destination is unknown or already detached.
    """
    with ledger.begin(dry_run=dry_run) as conn:
        line, destination = _lock_destination(conn, pipeline, address)
        if not destination.is_attached:
            raise IllegalMove(
                f"{pipeline}: {address} was detached at {utc(destination.detached_at)} by {destination.detached_by}: "
                f"{destination.detached_why}"
            )
        _update(
            conn, destination, detached_at=func.clock_timestamp(), detached_by=who, detached_why=reason, refusal=None
        )
        _record(conn, line, destination, who, "detach", reason)
        if destination.direct and line:
            direct_sinks.pause(conn, line, who)
        last = line.step if line else destination.step
        undelivered = (
            f"{counted(last - destination.step, 'undelivered commit')}"
            if last > destination.step
            else "no undelivered commits"
        )
        paused = (
            " Until then the pipeline is paused, and only replays run. If the spec no longer has the sink, run "
            f"`ratchet resume {pipeline} --reason …` instead."
            if destination.direct
            else ""
        )
        return Moved(
            pipeline,
            address,
            False,
            destination.step,
            last,
            f"{'would be ' if dry_run else ''}detached at sequence number {destination.step}, with {undelivered}. "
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
        notes: list[str] = []
        lost: dict[str, object] = {}
        surplus: list[int] = []
        deleted: int | None = 0
        recomputation: int | None = None
        with ledger.begin() as conn:
            destination = known_destination(conn, spec.name, address)
        # Read the marker first, then the rows and the last sequence number in one snapshot. Otherwise a later commit's
        # rows could be attributed to an earlier one.
        with open_destination(spec, opens, destination) as (sink, declared, client):
            with exclude_deliveries(ledger, client, destination):
                marker = client.mark()
            store = Store(destination, client, marker, ownership.check_rows(destination, client, marker))
            if how is How.ON and marker is not None and store.presence is Presence.MISSING:
                raise missing_table(ownership.label_of(destination))
            # Counting can take longer than a ledger transaction may stay idle.
            kept = store.rows_by_txid() if how is How.FROM_HERE else None
            if how is How.ANEW:
                deleted, effect = rebuild_effect(store)
                notes.append(effect)
            with ledger.snapshot() as conn:
                if marker != written:
                    ownership.check_marker(conn, destination, client, marker)
                line = read_line(conn, spec.name)
                last = line.step if line else 0
                step = steps.step_of(conn, spec.name, last)
                if how is How.ON:
                    target, since = _resume_marker(conn, destination, marker), destination.since
                    if not steps.are_there(conn, spec.name, target.step, last):
                        raise MarkMoved(
                            f"{spec.name}: {address} is at sequence number {target.step} of {last}, and some of the "
                            f"missing commits have been pruned. {_restart_advice(destination)}"
                        )
                    if dry_run and target.step < last:
                        check_backlog(conn, destination, sink, declared, target)
                        notes.append(UNCHECKED + (", and whether they are still staged" if destination.direct else ""))
                else:
                    since = line.head if line else 0
                    # Before the first commit there is no token to reuse.
                    target = Mark(last, step.token if step else steps.new_token())
                    content = None
                    if how is How.ANEW:
                        content = all_rows(conn, sink, since, () if with_skipped else destination.skips)
                        notes += _omitted(conn, spec.name, sink, since, content.skipped)
                        recomputation = undelivered_totals.missing_event(conn, destination)
                    else:
                        warnings, surplus = check_kept_rows(conn, store, kept, sink, since)
                        notes += warnings + _never_delivered(conn, destination, marker, last)
                    if destination.direct:
                        if skipped := steps.unpublished(conn, spec.name, address):
                            lost = {direct_sinks.LOST: direct_sinks.as_lost(skipped, destination.sink)}
                            named = direct_sinks.transactions_named({row.txid for row in skipped})
                            replay = _replay_advice(conn, spec, sorted({row.txid for row in skipped}))
                            notes += [
                                f"WARNING: the unpublished rows of {named} {'would be' if dry_run else 'are'} recorded "
                                f"as lost{'' if declared.is_log else replay}"
                            ]
                    if dry_run:
                        client.check_restart(marker, target, content)
                        notes += [UNCHECKED] if content else []
                    elif not client.restart(marker, target, content):
                        say(f"{address}: the commit marker changed concurrently; retrying")
                        continue
                    else:
                        written = target
        with ledger.begin(dry_run=dry_run) as conn:
            current, destination = _lock_destination(conn, spec.name, address)
            if destination.detached_at != known.detached_at:
                raise IllegalMove(
                    f"{spec.name}: {address} was {'attached' if destination.is_attached else 'detached'} "
                    "concurrently by another operator. Check `ratchet status`, and repeat the command if it is "
                    "still needed."
                )
            if how is not How.ON and (current.step if current else 0) != last:
                say(f"{address}: the pipeline committed in the meantime; retrying")
                continue
            values: dict[str, object] = {
                "detached_at": None,
                "detached_by": None,
                "detached_why": None,
                "refusal": None,
            }
            cancels = with_skipped and how is How.ANEW
            if cancels:
                values["skips"] = []
            if how is not How.ON:
                values["gap_step"] = last if how is How.FROM_HERE else None
            reached = {"step": target.step, "token": target.token, "started": marker is not None or how is not How.ON}
            _update(conn, destination, **values, **reached, since=since, reached_at=func.clock_timestamp())
            _record(
                conn,
                current,
                destination,
                who,
                "attach",
                f"{how}{', with skipped rows' if cancels else ''}: {reason}",
                **lost,
                **({undelivered_totals.REBUILT_AFTER: recomputation} if recomputation else {}),
            )
            if recomputation:
                periods.restate(conn, spec.name, "migrate")
            direct_sinks.record_surplus(conn, destination, surplus, who)
        try:
            sent = [] if dry_run else deliver_pending(ledger, spec, opens, first=address)
        except RatchetError as error:
            with ledger.begin() as conn:
                current, destination = _lock_destination(conn, spec.name, address)
                is_caught_up = destination.step >= (current.step if current else 0)
                if not is_caught_up and isinstance(error, StageMismatch | DestinationRefused | MarkMoved | Fenced):
                    # Detach again, or the pipeline would wait forever. Only the code is stored, because the message may
                    # quote a row and the history is never erased.
                    why = f"catch-up delivery failed with {error.code}"
                    _update(conn, destination, detached_at=func.clock_timestamp(), detached_by=who, detached_why=why)
                    _record(conn, current, destination, who, "detach", why)
                    if destination.direct and current:
                        direct_sinks.pause(conn, current, who)
            if not is_caught_up:
                raise
            # After a restore, the destinations are attached one by one. This one has succeeded.
            sent = [f"another destination failed: {error}"]
        if destination.direct and not dry_run:
            with ledger.begin() as conn:
                current, _ = _lock_destination(conn, spec.name, address)
                sent += ["the pipeline is resumed"] if current and direct_sinks.resume(conn, spec, current) else []
        undelivered = last - target.step
        mode = {How.ON: "resumed", How.ANEW: "rebuilt", How.FROM_HERE: "future commits only"}[how]
        backlog = [f"{counted(undelivered, 'commit')} to deliver"] if undelivered else []
        lines = [f"{'would be ' if dry_run else ''}attached at sequence number {target.step} ({mode})", *backlog, *sent]
        return Moved(spec.name, address, True, target.step, last, "; ".join([*lines, *notes]), dry_run, deleted)


def _never_delivered(conn: Connection, destination: DestinationRow, marker: Mark | None, last: int) -> list[str]:
    """Describe the commits that --from-here skips."""
    skipped = last - (marker.step if marker and ownership.is_known(conn, destination, marker) else destination.step)
    return [f"WARNING: it skips {counted(skipped, 'undelivered commit')}"] if skipped and not destination.direct else []


def _omitted(conn: Connection, pipeline: str, sink: Sink, head: int, skipped: tuple[str, ...]) -> list[str]:
    """Describe the committed rows that a rebuilt destination lacks."""
    notes: list[str] = []
    if expired := retention.last_expired_txid(conn, pipeline, [sink.table]):
        notes.append(
            f"WARNING: rows of transactions up to {expired} have expired from {sink.name}, so the rebuild removes them "
            "from the destination too"
        )
    if skipped and (count := all_rows(conn, sink, head).count(skipped)):
        notes.append(f"the rebuild omits {counted(count, 'skipped row')}, which --with-skipped would send")
    return notes


def _restart_advice(destination: DestinationRow) -> str:
    if destination.direct:
        replay = ", and replay the transactions that `ratchet verify` then reports" if destination.can_revise else ""
        return f"Attach it with `--from-here`{replay}."
    rebuild = command_for("attach", destination.pipeline, destination.destination, "--anew")
    return f"Rebuild it with `{rebuild}`, or use `--from-here` to keep its existing rows."


def _resume_marker(conn: Connection, destination: DestinationRow, marker: Mark | None) -> Mark:
    """Return the marker from which delivery resumes. Raises MarkMoved if it is not from this ledger."""
    if marker is None and not destination.started:
        return Mark(destination.step, destination.token)
    if marker is not None and ownership.is_known(conn, destination, marker):
        return marker
    raise MarkMoved(
        f"{destination.pipeline}: {destination.destination}: the commit marker ({marker or 'missing'}) matches no "
        f"commit in this ledger, so the destination's contents are unknown. {_restart_advice(destination)}"
    )


def known_destination(conn: Connection, pipeline: str, address: str, *, lock: bool = False) -> DestinationRow:
    """Read a destination from the ledger. Raises IllegalMove if there is none."""
    destination = steps.destination(conn, pipeline, address, lock=lock)
    if destination is None:
        known = ", ".join(each.destination for each in steps.destinations_of(conn, pipeline))
        raise IllegalMove(f"{pipeline} has no destination {address!r}; it has {known or 'none'}")
    return destination


def _lock_destination(conn: Connection, pipeline: str, address: str) -> tuple[Line | None, DestinationRow]:
    line = lock_pipeline(conn, pipeline)
    return line, known_destination(conn, pipeline, address, lock=True)


def _update(conn: Connection, destination: DestinationRow, **values: object) -> None:
    conditions = (
        destinations.c.pipeline == destination.pipeline,
        destinations.c.destination == destination.destination,
    )
    conn.execute(update(destinations).where(*conditions).values(values))


def _record(
    conn: Connection, line: Line | None, destination: DestinationRow, who: str, move: str, why: str, **more: object
) -> None:
    """Record the action in the latest transaction's history, and notify waiting tasks."""
    if line is None or not line.last_txid:
        return
    row = read_transaction(conn, line.pipeline, line.last_txid, lock=True)
    detail = {"why": why, "destination": destination.destination, "step": destination.step, "of": line.step, **more}
    history.record(conn, row, who=who, move=move, detail=detail)
    notify(conn, line.pipeline)


def _replay_advice(conn: Connection, spec: Pipeline, txids: list[int]) -> str:
    """Say whether a replay can restore the lost rows of a direct sink."""
    line = read_line(conn, spec.name)
    assert line is not None, "the transactions are committed"
    obstacles = Eligibility(conn, spec, line).obstacles(txids)
    if not obstacles:
        return "; `ratchet replay` writes them again if Kafka still has their records"
    reasons = " or ".join(dict.fromkeys(reason.value for reason in obstacles.values()))
    return f"; {direct_sinks.transactions_named(obstacles)} cannot be replayed, because {reasons}"
