"""commit: the task that waits for its transaction's turn without a worker slot, commits it, and tells other DAGs."""

from __future__ import annotations

from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any

from ratchet.airflow import connections
from ratchet.airflow.another import offsets_of
from ratchet.airflow.job_operator import JobOperator
from ratchet.airflow.reporting.outlets import alias_of, announce
from ratchet.airflow.reporting.progress import log_progress
from ratchet.airflow.run import promise_of, run_of, working_on
from ratchet.errors import Fenced, Refused
from ratchet.logs import about, get_logger

if TYPE_CHECKING:
    from ratchet.ledger.connection import Ledger
    from ratchet.ledger.requests import Request
    from ratchet.ledger.work import Claim
    from ratchet.protocol.hooks import Committed
    from ratchet.spec.pipeline import Pipeline

_AFTER_PROCESS = 1_000
"""Numbers this task's attempts at a request after those of the process task."""


class CommitOperator(JobOperator):
    """Commit the run's transaction, and the prepared ones behind it; while it is not its turn, defer.

    A triggered or scheduled run then waits here for the rest of its backlog. At the end, the task adds the asset events
    of all unannounced changes, and returns whether there were any.
    """

    required_id = "commit"

    def __init__(self, *, pipeline: str, **kwargs: Any):
        super().__init__(pipeline=pipeline, outlets=[alias_of(pipeline)], **kwargs)

    def execute(self, context: Any, event: dict[str, Any] | None = None) -> bool:
        return self._run(context, event, held=True)

    def resume(self, context: Any, event: dict[str, Any]) -> bool:
        """Called when the trigger fired; `event["held"]` says whether the run's claim was still its own."""
        get_logger().info(event["why"], pipeline=self.pipeline)
        return self._run(context, None, held=event["held"])

    def _run(self, context: Any, event: dict[str, Any] | None, *, held: bool) -> bool:
        from ratchet.airflow.reporting.asset_lock import hold_until_reported
        from ratchet.airflow.requests import deliver, request_of, work
        from ratchet.ledger import requests
        from ratchet.ledger.connection import Ledger
        from ratchet.protocol import deployments

        with working_on(self.pipeline) as spec:
            with Ledger(connections.ledger_url(spec.ledger)) as ledger:
                request = request_of(context, ledger, spec)
                if not (request and request.serial):
                    request = self._finish_claim(context, ledger, spec, request, held=held)
                if request and (request.kind == "target" or request.attempt >= _AFTER_PROCESS) and not request.failure:
                    with ledger.begin() as conn:
                        request = requests.change(conn, request, serial=True)
                    with deployments.watching(spec):
                        trigger = work(self, context, spec, event, _AFTER_PROCESS + context["ti"].try_number)
                    if trigger:
                        self.defer(trigger=trigger, method_name="execute")
                if request and request.serial:
                    deliver(ledger, spec, request)
                has_events = announce(context, ledger, spec, request)
            if has_events:
                hold_until_reported(self, ledger.url, spec.name)
            return has_events

    def _finish_claim(
        self, context: Any, ledger: Ledger, spec: Pipeline, request: Request | None, *, held: bool
    ) -> Request | None:
        """Commit what the mapped tasks have processed, and return the request for any remaining work."""
        from ratchet.protocol import claims
        from ratchet.runs import lost_stages
        from ratchet.runs.target import Promise, store_if_voided

        run = run_of(context)
        claim = claims.claim_of(ledger, run)
        try:
            outcome = self._commit(context, ledger, spec, claim, request, held=held)
        except Refused:
            if not lost_stages.was_lost(ledger, claim):
                raise
            return lost_stages.request_restart(ledger, spec, run, claim, _AFTER_PROCESS)
        if request or outcome.txids or promise_of(context) is Promise.NONE:
            return request
        return store_if_voided(ledger, spec, run)

    def _commit(
        self, context: Any, ledger: Ledger, spec: Pipeline, claim: Claim, request: Request | None, *, held: bool
    ) -> Committed:
        from ratchet.airflow.trigger import TurnTrigger
        from ratchet.features.commits import commit
        from ratchet.ledger.transactions import read_transaction
        from ratchet.protocol.hooks import Committed
        from ratchet.runs.target import Promise
        from ratchet.status.figures import figures_of

        is_arrival = spec.runs is not None and not (request or claim.revision) and promise_of(context) is Promise.NONE
        with about(claim), log_progress(f"committing and delivering {claim}"):
            started = monotonic()
            opens, logs = connections.opener(spec), partial(offsets_of, spec, None)
            outcome = commit(ledger, spec, claim, opens, logs, may_lag=is_arrival)
            get_logger().info(outcome.message)
            if isinstance(outcome, Committed):
                with ledger.begin() as conn:
                    for txid in sorted({claim.txid, *outcome.txids}):
                        if figures := figures_of(read_transaction(conn, spec.name, txid, claim.revision)):
                            get_logger().info(" ".join(figures))
                if outcome.txids:
                    get_logger().info(f"The commit and any deliveries took {monotonic() - started:.2f} s.")
                return outcome
        if not held:
            raise Fenced(
                f"{spec.name}: this run no longer holds transaction {claim.txid}. The run that takes it "
                "over will commit it, so no action is needed."
            )
        get_logger().info("This task is deferred, and resumes automatically when the transaction can commit.")
        trigger = TurnTrigger(
            connection=spec.ledger,
            pipeline=claim.pipeline,
            txid=claim.txid,
            revision=claim.revision,
            claim=claim.number,
            epoch=claim.epoch,
            lease_seconds=spec.lease_seconds,
        )
        self.defer(trigger=trigger, method_name="resume")
