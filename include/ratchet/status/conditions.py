"""Decides a pipeline's state, for the pipeline list, the pipeline's page and `ratchet status`.

The state is the first of the pipeline's conditions. Each caller passes the facts that it can obtain.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, get_args

from sqlalchemy import Connection

from ratchet.ledger.states import State
from ratchet.ledger.work import counted, name_of, utc
from ratchet.protocol.pause import pause_position
from ratchet.sinks.schema.validation import find_mismatch
from ratchet.spec.pipeline import Pipeline
from ratchet.status.condition import Condition, Severity
from ratchet.status.deployment import syntax_errors
from ratchet.status.mirrors.difference import DifferenceCause, SourceDifference
from ratchet.status.periods.progress import STALLED

if TYPE_CHECKING:
    from ratchet.status.failed_runs import FailedRun
    from ratchet.status.lag import Lag
    from ratchet.status.status import Status

_DELAY = timedelta(minutes=1)
"""How long a delivery, or the start of a run for arrived records, may take."""
_STALL = timedelta(minutes=10)
"""How long a DAG run may be active without a transaction."""


@dataclass(frozen=True)
class DagState:
    """Airflow's view of a pipeline. `failed` is the latest failure, as long as it is unresolved."""

    is_present: bool
    is_paused: bool
    has_import_error: bool
    has_scheduler: bool
    has_triggerer: bool
    active_since: datetime | None
    failed: FailedRun | None


def conditions(
    spec: Pipeline, status: Status, spec_errors: Sequence[str], dag: DagState | None, more: Iterable[Condition] = ()
) -> tuple[Condition, ...]:
    """List a pipeline's conditions, the most severe first. It is idle only if there is no other."""
    result = [
        *([broken_spec(" ".join(spec_errors))] if spec_errors else []),
        *_stopped(status),
        *(each for each in more if status.has_tables),
    ]
    is_explained = any(each.severity == "error" for each in result)
    result += _of_dag(spec, status, dag) if dag and not spec_errors else ()
    result += [_failing(dag.failed)] if dag and dag.failed and not is_explained else []
    result += [*_impaired(status), *of_differences(status.source_differences), *_activity(status)]
    result.sort(key=lambda each: get_args(Severity).index(each.severity))
    return tuple(result) or (Condition("success", "Idle") if status.last_txid else Condition("neutral", "Not started"),)


def broken_spec(error: str) -> Condition:
    return Condition("error", "Broken spec", error, "Correct the spec, and check it with `ratchet validate`.")


def of_deployment(conn: Connection, spec: Pipeline) -> Iterator[Condition]:
    """Check the code's syntax, and compare the sink tables with the spec. This takes several queries."""
    if errors := " ".join(syntax_errors(spec)):
        yield Condition("error", "Broken spec", errors, "Correct the module, and deploy it.")
    if problem := find_mismatch(conn, spec):
        yield _not_migrated(spec.name, problem)


def _not_migrated(pipeline: str, problem: str) -> Condition:
    return Condition("error", "Not migrated", problem, f"Run `ratchet migrate {pipeline}`.")


def of_lag(spec: Pipeline, lag: Lag) -> Iterator[Condition]:
    """Yield the conditions that need Kafka's offsets."""
    accept = f"Preview the recovery with `ratchet accept-loss {spec.name} --dry-run --reason …`."
    if not lag.is_told:
        yield Condition("error", "No topic", f"Kafka does not report {lag.topic}", "Check the topic and its ACLs.")
    elif lag.is_made_again:
        yield Condition("error", "Topic changed", f"{lag.topic} was recreated", accept)
    elif lag.lost:
        yield Condition("error", "Records lost", f"Kafka deleted {counted(lag.lost, 'unread record')}", accept)
    elif lag.waiting and not lag.in_flight and lag.paused_behind is None:
        waiting = counted(lag.waiting, "record waits", "records wait")
        if spec.runs and (lag.seconds or 0) > (spec.runs.max_wait + spec.runs.min_interval + _DELAY).total_seconds():
            yield Condition("warning", "Waiting", f"{waiting}, and no run has begun", "Check the triggerer's log.")
        elif spec.runs or spec.schedule:
            yield Condition("neutral", "Waiting", f"{waiting} for the next {'' if spec.runs else 'scheduled '}run")
        else:
            remedy = "Trigger the DAG, which has no schedule. After a resume, a run starts by itself within a minute."
            yield Condition("warning", "Waiting", f"{waiting} for a run", remedy)


def of_differences(differences: Sequence[SourceDifference]) -> Iterator[Condition]:
    """Yield the strongest finding about mirrored tables."""
    checked = [each for each in differences if each.cause is not DifferenceCause.NOT_CHECKED]
    certain = [each for each in checked if each.is_certain]
    if sinks := list(dict.fromkeys(each.sink for each in certain or checked)):
        others = f" and {counted(len(sinks) - 1, 'other table')}" if sinks[1:] else ""
        yield Condition("warning", "Differs from source" if certain else "May differ from source", sinks[0] + others)


def _stopped(status: Status) -> Iterator[Condition]:
    if not status.has_tables:
        yield _not_migrated(status.pipeline, "The sink tables do not exist")
    if status.halt is not None:
        yield Condition("error", "Halted", f"Transaction {status.halt} failed")
    for each in status.destinations:
        if each.refusal and not each.detached_at:
            yield Condition("error", "Blocked", f"Delivery to {each.destination} failed")
    for row in status.in_progress:
        # Once the run has ended, an abort without an error only waits for the next run, as after an operator's retry.
        if not row.halted_at and (row.error or (row.state == State.ABORTED and not row.claim_ended)):
            detail = f"{name_of(row.txid, row.revision).capitalize()}: {row.error or row.reason}"
            remedy = "It is retried automatically. Correct the cause if the error repeats."
            yield Condition("error", "Failing" if row.error else "Aborted", detail, remedy, row.run_id)
            return


def _failing(run: FailedRun) -> Condition:
    remedy = "Correct the cause, and trigger the DAG or wait for its next run."
    return Condition("error", "Failing", run.error, remedy, run.run_id)


def _of_dag(spec: Pipeline, status: Status, dag: DagState) -> Iterator[Condition]:
    if dag.has_import_error:
        remedy = "Correct the import error that Airflow's list of DAGs shows."
        yield Condition("error", "Import error", "Airflow cannot import the DAG file", remedy)
    elif not dag.is_present:
        remedy = "Check that the DAG processor runs and has the spec, and run `ratchet validate`."
        yield Condition("error", "No DAG", "Airflow has no active DAG for this pipeline", remedy)
    elif dag.is_paused:
        yield Condition("warning", "DAG paused", "No runs start", "Unpause the DAG in Airflow.")
    if not dag.has_scheduler:
        yield Condition("error", "No scheduler", "Airflow's scheduler has no recent heartbeat", "Start the scheduler.")
    if spec.runs and not dag.has_triggerer:
        yield Condition("error", "No triggerer", "Arriving records start no runs", "Start Airflow's triggerer.")
    if dag.active_since and not dag.is_paused and not status.in_progress:
        since = max(dag.active_since, status.committed_at or dag.active_since)
        if status.at - since > _STALL:
            detail = f"A run has begun no transaction since {utc(since)}"
            yield Condition("warning", "Stalled", detail, "Check Airflow's pools and workers.")
        else:
            yield Condition("running", "Running")


def _impaired(status: Status) -> Iterator[Condition]:
    if given_up := status.given_up_replays:
        yield Condition("error", "Given up", _revisions(len(given_up), sum(each.is_release for each in given_up)))
    if any(each.needs_operator for each in status.pending_erasures):
        yield Condition("error", "Erasure pending", "Needs an operator")
    is_replaying = status.replays or any(row.revision for row in status.in_progress)
    for gap in () if is_replaying else status.gaps:
        if gap.wrong:
            yield Condition("error", "Wrong rows", f"{gap.sink} is partly filled")
        elif not gap.accepted:
            yield Condition("warning", "Incomplete", f"{gap.destination or gap.sink or 'Every sink'} has a gap")
    if status.start_warning:
        yield Condition("warning", "Warning", "The starting offsets need attention")
    if status.pause and status.is_paused:
        yield Condition("warning", "Paused", pause_position(status.pause).capitalize())
    elif status.pause:
        yield Condition("warning", "Pausing", f"Stops {pause_position(status.pause)}")
    for each in status.destinations:
        if each.detached_at:
            yield Condition("warning", "Warning", f"{each.destination} is detached")
        elif not each.refusal and each.waits_since and status.at - each.waits_since > _DELAY:
            yield Condition("warning", "Delayed", f"{each.destination} is behind")
    if status.unattended:
        yield Condition("warning", "Warning", "Maintenance is not running")
    if status.periods and status.periods.overdue(status.at) > STALLED:
        yield Condition("warning", "Delayed", "Closing periods is overdue")


def _activity(status: Status) -> Iterator[Condition]:
    rows = [row for row in status.in_progress if not row.halted_at and not status.is_paused_before(row)]
    if rows and rows[0].before is not None:
        yield Condition("warning", "Waiting", f"For transaction {rows[0].before}")
    elif rows and rows[0].claim_ended:
        yield Condition("warning", "Waiting", "For the next DAG run")
    elif rows:
        yield Condition("running", "Running")
    elif status.replays:
        yield Condition("running", "Queued", _revisions(status.replays, status.releases))
    elif status.dead_letters:
        yield Condition("warning", "Warning", "Has dead letters")


def _revisions(total: int, releases: int) -> str:
    return " and ".join(counted(n, kind) for n, kind in ((total - releases, "replay"), (releases, "release")) if n)
