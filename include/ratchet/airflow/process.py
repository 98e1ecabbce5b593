"""process: the mapped task that works on one slice, on whichever engine the Airflow connection names."""

from __future__ import annotations

from contextlib import closing, nullcontext
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any

from airflow.sdk.exceptions import AirflowException

from ratchet.airflow import connections
from ratchet.airflow.another import offsets_of, start_another
from ratchet.airflow.connections import SparkTarget
from ratchet.airflow.operator import PipelineOperator
from ratchet.airflow.reporting.progress import log_progress
from ratchet.airflow.run import run_of, working_on
from ratchet.ledger.work import counted
from ratchet.logs import about, get_logger
from ratchet.spec.pipeline import Pipeline

if TYPE_CHECKING:
    from ratchet.airflow.attend import Job
    from ratchet.ledger.connection import Ledger
    from ratchet.ledger.work import Claim, SliceWork
    from ratchet.spark.servers import Servers
    from ratchet.spark.task_session import TaskSession

_SERVERS_SECONDS = 5
SLICE_NAME = "{{ task.item.get('of', '?') }}: {{ task.item['name'] }}"
"""What the grid shows for each mapped task, with its transaction: `12: flights-0 [120,240)`."""


class ProcessOperator(PipelineOperator):
    """Take a try at a slice, have Spark do it, and leave its vote in the ledger.

    `item` is one element of begin's list. The connection is read when the task runs: type `spark_connect` works
    through a Connect server, every other type through spark-submit. A missing connection, or one that cannot
    carry the job, fails before a try is taken.

    For an item without a slice, the task processes and commits all transactions of the run's request.
    """

    def __init__(self, *, pipeline: str, item: dict[str, Any], **kwargs: Any):
        super().__init__(pipeline=pipeline, **kwargs)
        self.item = item
        self._jobs: list[Job] = []
        self._servers: tuple[float, Servers] | None = None
        self._is_killed = False

    def execute(self, context: Any, event: dict[str, Any] | None = None) -> None:
        from ratchet.ledger.connection import Ledger
        from ratchet.protocol import claims

        with working_on(self.pipeline) as spec:
            target = connections.spark_target(spec.spark)
            if self.item["slice"] is None:
                self._work(context, spec, target)
                return
            with Ledger(connections.ledger_url(spec.ledger)) as ledger:
                claim = claims.claim_of(ledger, run_of(context))
                with about(claim):
                    if self.item.get("starts_run"):
                        start_another(context, ledger, spec, partial(offsets_of, spec), claim.txid)
                    self._process(context, ledger, spec, target, claim, self.item["slice"])

    def _work(self, context: Any, spec: Pipeline, target: SparkTarget) -> None:
        """Process and commit the transactions of the run's request."""
        from ratchet.airflow.requests import concurrent_slices, work
        from ratchet.airflow.slices import SliceExecutor
        from ratchet.ledger.connection import Ledger
        from ratchet.spark.task_session import TaskSession

        limit = concurrent_slices(self, spec, target)
        with (
            Ledger(connections.ledger_url(spec.ledger), pool_size=limit + 2) as ledger,
            closing(TaskSession(spec, target.url)) if target.connect else nullcontext() as session,
        ):
            process = partial(self._process, context, ledger, spec, target, session=session)
            try:
                with closing(SliceExecutor(process, limit)) as executor:
                    trigger = work(context, ledger, spec, executor, self._check_alive)
            finally:
                if self._jobs:
                    self.on_kill()
        if trigger:
            self.defer(trigger=trigger, method_name="execute")

    def _check_alive(self) -> None:
        if self._is_killed:
            raise AirflowException("the task was stopped")

    def _process(
        self,
        context: Any,
        ledger: Ledger,
        spec: Pipeline,
        target: SparkTarget,
        claim: Claim,
        number: int,
        session: TaskSession | None = None,
    ) -> None:
        from ratchet.airflow.attend import attend
        from ratchet.airflow.erasure import ErasureJob
        from ratchet.protocol import votes
        from ratchet.protocol.votes import NothingToDo

        self._check_alive()
        log, prepare = get_logger(), _engine(target, session)
        # Temporary credentials expire, and one task may process slices for hours.
        if self._servers is None or monotonic() - self._servers[0] > _SERVERS_SECONDS:
            self._servers = monotonic(), connections.servers(spec)
        servers = self._servers[1]
        work = votes.take_try(ledger, spec, claim, number)
        if isinstance(work, NothingToDo):
            log.info(work.message)
            return
        with about(work.token), log_progress(f"processing {work.token}"):
            attempt = f" (attempt {work.token.try_number})" if work.token.try_number > 1 else ""
            if work.is_erasure:
                log.info(f"{work.token}: removing the rows of erased records, without Spark{attempt}")
                job = ErasureJob(spec, work, ledger, servers)
            else:
                log.info(
                    f"{work.token}: processing {counted(sum(map(len, work.ranges)), 'offset')} on Spark connection "
                    f"{target.connection}{attempt}: {', '.join(map(str, work.ranges))}"
                )
                job = prepare(target, spec, work, ledger, servers, context)
            self._jobs.append(job)
            try:
                self._check_alive()
                log.info(attend(job, ledger, claim, spec.lease_seconds))
            finally:
                self._jobs.remove(job)

    def on_kill(self) -> None:
        """Stop the job: the Connect operation by its tag, a submitted one as the provider does it."""
        self._is_killed = True
        for job in list(self._jobs):
            job.stop()


def _engine(target: SparkTarget, session: TaskSession | None = None):
    """How a job for this target is made; SettingsError, before anything starts, if the target is not fit."""
    if target.connect:
        return partial(_connect, session=session)
    from ratchet.airflow.submit import check

    check(target)
    return _submit


def _connect(
    target: SparkTarget,
    spec: Pipeline,
    work: SliceWork,
    ledger: Ledger,
    servers: Servers,
    context: Any,
    session: TaskSession | None,
) -> Job:
    from ratchet.airflow.connect import ConnectJob

    return ConnectJob(target.url, spec, work, ledger, servers, session)


def _submit(
    target: SparkTarget, spec: Pipeline, work: SliceWork, ledger: Ledger, servers: Servers, context: Any
) -> Job:
    from ratchet.airflow.submit import SubmitJob

    return SubmitJob(target, work.token, ledger, servers, context)
