"""The process, commit and settle tasks of a run that has a request."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import closing, nullcontext
from functools import partial
from time import monotonic
from typing import Any

from airflow.sdk import BaseOperator
from airflow.sdk.exceptions import AirflowFailException, TaskDeferred
from airflow.triggers.base import BaseTrigger

from ratchet.airflow import connections
from ratchet.airflow.another import offsets_of, start_another
from ratchet.airflow.connections import SparkTarget
from ratchet.airflow.job_operator import JobOperator
from ratchet.airflow.periods import whole_backfill
from ratchet.airflow.reporting import halted
from ratchet.airflow.reporting.progress import log_progress, set_detail
from ratchet.airflow.reporting.summary import summarize
from ratchet.airflow.run import DEFAULT_POOL, PROCESS_POOL, activity, promise_of, run_of, runner_of, withheld
from ratchet.airflow.run_launcher import begins_to_come, waiting_slices
from ratchet.airflow.slices import SliceExecutor
from ratchet.airflow.trigger import ClaimTrigger, DelayTrigger
from ratchet.errors import RatchetError, is_retryable
from ratchet.features.delivery.deliver import deliver_pending
from ratchet.ledger import requests
from ratchet.ledger.connection import Ledger
from ratchet.ledger.requests import Request
from ratchet.ledger.rows import Transaction
from ratchet.ledger.work import SliceWork, clause
from ratchet.logs import get_logger
from ratchet.planning.begin_result import Begun, Skipped
from ratchet.runs.batches import Compute, Outputs
from ratchet.runs.lookahead import Lookahead
from ratchet.runs.outcome import finish, own_commits
from ratchet.runs.target import Promise, excuse_if_paused, has_work, next_wait
from ratchet.spec.pipeline import Pipeline

RECHECK_SECONDS = 60
OPEN_TRANSACTION_SECONDS = 5
SLOT_SECONDS = 30
"""After this long, a task gives up its worker slot between transactions if other slices are waiting."""
_SLOT_CHECK_SECONDS = 2


def request_of(context: Any, ledger: Ledger, spec: Pipeline) -> Request | None:
    with ledger.begin() as conn:
        return requests.of_run(conn, spec.name, run_of(context))


def concurrent_slices(task: BaseOperator, spec: Pipeline, target: SparkTarget) -> int:
    """Return how many slices the task may process at once."""
    from ratchet.spark.engine import needs_own_session

    # Each submitted job needs a JVM on this worker, and a DataFrame transform need not be thread-safe.
    if not target.connect or needs_own_session(spec):
        return 1
    # The slots of a dedicated pool count slices.
    if task.pool != DEFAULT_POOL or os.environ.get(PROCESS_POOL):
        return 1
    return min(spec.max_in_flight, task.dag.max_active_tasks)


def work(
    task: JobOperator, context: Any, spec: Pipeline, event: dict[str, Any] | None, attempt: int
) -> BaseTrigger | None:
    """Do as much of the request as is this run's to do, and return the trigger to defer on if there is more.

    `event` is that of the previous trigger. A higher `attempt` fences the run's earlier ones.
    """
    with Ledger(connections.ledger_url(spec.ledger)) as ledger:
        request = request_of(context, ledger, spec)
        is_done = False
        if request and request.kind == "target":
            if trigger := _await_other_runs(context, ledger, spec, event or {}):
                return trigger
            is_done = not has_work(ledger, spec, run_of(context))
    trigger = None if is_done else _work_alone(task, context, spec, attempt)
    if trigger is None and promise_of(context) is Promise.UNLESS_PAUSED:
        with Ledger(connections.ledger_url(spec.ledger)) as ledger:
            excuse_if_paused(ledger, spec, run_of(context))
    return trigger


def _await_other_runs(context: Any, ledger: Ledger, spec: Pipeline, event: dict[str, Any]) -> BaseTrigger | None:
    """Leave a load to follow-up runs, whose slices are tasks of their own, unless none has started in time."""
    idle_at = None
    if "last_txid" in event and not begins_to_come(spec.name, soon=True):
        idle_at = event["head"], event["last_txid"]
    wait = next_wait(ledger, spec, run_of(context), activity(context["ti"]), idle_at)
    if wait is None:
        return None
    if wait.starts_run:
        start_another(context, ledger, spec, partial(offsets_of, spec), wait.position[1])
    if wait.awaited:
        return _await_claim(spec, wait.awaited)
    get_logger().info("Waiting for another run to take the remaining records.")
    return DelayTrigger(wait.seconds, dict(zip(("head", "last_txid"), wait.position, strict=True)))


def _await_claim(spec: Pipeline, row: Transaction) -> ClaimTrigger:
    get_logger().info(f"Waiting for {row}, which run {row.run_id} is processing.")
    return ClaimTrigger(spec.ledger, spec.name, row.txid, row.revision, row.claim, RECHECK_SECONDS)


def _work_alone(task: JobOperator, context: Any, spec: Pipeline, attempt: int) -> BaseTrigger | None:
    from ratchet.airflow.attempts import Attempts
    from ratchet.spark.task_session import TaskSession

    target, jobs, check_alive = connections.spark_target(spec.spark), task.jobs, task.check_alive
    limit = concurrent_slices(task, spec, target)
    with (
        Ledger(connections.ledger_url(spec.ledger), pool_size=limit + 2) as ledger,
        closing(TaskSession(spec, target.url)) if target.connect else nullcontext() as session,
    ):
        attempts = Attempts(context, ledger, spec, target, jobs, check_alive, session)
        try:
            with closing(SliceExecutor(attempts.process, limit, attempts.share_job)) as executor:

                def compute(lead: Begun, works: Sequence[SliceWork]) -> Callable[[], Outputs]:
                    return executor.start_after(lead, partial(attempts.compute, lead.claim, works))

                return _work(context, ledger, spec, executor, check_alive, attempt, compute if target.connect else None)
        finally:
            if jobs:
                task.on_kill()


def _work(
    context: Any,
    ledger: Ledger,
    spec: Pipeline,
    executor: SliceExecutor,
    check_alive: Callable[[], None],
    attempt: int,
    compute: Compute | None,
) -> BaseTrigger | None:
    from ratchet.source.kafka import Kafka

    log = get_logger()
    next_check, is_wanted = monotonic() + SLOT_SECONDS, False

    def is_slot_wanted() -> bool:
        nonlocal next_check, is_wanted
        if monotonic() > next_check:
            next_check, is_wanted = monotonic() + _SLOT_CHECK_SECONDS, bool(waiting_slices(spec.name))
        return is_wanted

    def process(begun: Begun) -> None:
        set_detail(None)
        executor.process(begun)
        check_alive()
        set_detail(f"committing and delivering {begun.claim}")

    def share_slot() -> None:
        set_detail(None)
        if is_slot_wanted():
            log.info("Other tasks are waiting for a worker slot, so this task continues after them.")
            # There is no transaction 0, so the trigger fires at once.
            raise TaskDeferred(trigger=ClaimTrigger(spec.ledger, spec.name, 0, 0, 0, 1), method_name="execute")

    kafka = connections.kafka_properties(spec.kafka)
    try:
        with withheld(spec), Kafka(kafka) as brokers:
            runner = runner_of(context, ledger, spec, brokers, kafka)
            lookahead = Lookahead(executor.start, lambda: not (executor.has_failed or is_slot_wanted()), bool(compute))
            blocker = runner.work(process, connections.opener(spec), attempt, share_slot, lookahead, compute)
    except RatchetError as error:
        will_retry = is_retryable(error) and context["ti"].try_number <= context["ti"].max_tries
        request = None if will_retry else request_of(context, ledger, spec)
        if request is None or request.attempt > attempt:
            raise
        failure = f"{clause(error)} ({error.code})."
        with ledger.begin() as conn:
            has_commits = bool(own_commits(conn, requests.change(conn, request, failure=failure)))
        if not has_commits:
            raise
        # The commit task still delivers and announces what is committed. Then settle fails.
        log.error("\n".join([failure, *getattr(error, "__notes__", ())]))
        return None
    if isinstance(blocker, Skipped):
        log.info(f"Waiting, because {clause(blocker.message)}.")
        return DelayTrigger(OPEN_TRANSACTION_SECONDS, {})
    return blocker and _await_claim(spec, blocker)


def deliver(ledger: Ledger, spec: Pipeline, request: Request) -> None:
    """Finish the deliveries of all commits so far."""
    with log_progress("delivering to destinations"):
        deliveries = deliver_pending(ledger, spec, connections.opener(spec))
    for line in deliveries:
        get_logger().info(line)
    with ledger.begin() as conn:
        commits = own_commits(conn, request)
    get_logger().info(f"Transactions committed by this run itself: {len(commits):,}.")


def conclude(context: Any, ledger: Ledger, spec: Pipeline, request: Request, failure: str | None) -> None:
    """Report the request's outcome, and fail the run unless all of it is committed and delivered."""
    run = run_of(context)
    outcome = finish(ledger, spec, run, request, failure, whole_backfill(context, spec))
    with ledger.begin() as conn:
        commit = max(own_commits(conn, request), default=None)
    summarize(context, ledger, spec, outcome.lines, commit)
    halted.notify(ledger, spec, run.run_id)
    if not outcome.succeeded:
        raise AirflowFailException(" ".join(outcome.lines[:2]))
    start_another(context, ledger, spec, partial(offsets_of, spec), request.head)
