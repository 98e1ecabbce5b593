"""Takes the attempts at a process task's slices, and runs the job of each on the engine that suits it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any

from ratchet.airflow import connections
from ratchet.airflow.attend import Job, attend
from ratchet.airflow.connections import SparkTarget
from ratchet.airflow.local_job import LocalJob
from ratchet.airflow.reporting.progress import log_progress
from ratchet.errors import Fenced, RatchetError, Refused
from ratchet.features.attempts import take_try
from ratchet.ledger.connection import Ledger
from ratchet.ledger.work import Claim, SliceWork, counted
from ratchet.logs import about, get_logger
from ratchet.protocol.votes import NothingToDo
from ratchet.runs.batches import Outputs
from ratchet.runs.lost_stages import was_lost
from ratchet.spark.servers import Servers
from ratchet.spec.pipeline import Pipeline

if TYPE_CHECKING:
    from ratchet.spark.shared_job import Computed
    from ratchet.spark.task_session import TaskSession

_SERVERS_SECONDS = 5


class Attempts:
    """Threads can share an instance. `jobs` lists the running jobs. `check_alive` raises once the task is killed."""

    def __init__(
        self,
        context: Any,
        ledger: Ledger,
        spec: Pipeline,
        target: SparkTarget,
        jobs: list[Job],
        check_alive: Callable[[], None],
        session: TaskSession | None = None,
    ):
        self._context, self._ledger, self._spec, self._target = context, ledger, spec, target
        self._jobs, self._check_alive, self._session = jobs, check_alive, session
        self._known_servers: tuple[float, Servers] | None = None
        self._taken: dict[tuple[Claim, int], tuple[SliceWork, Computed | None]] = {}

    def share_job(self, slices: Sequence[tuple[Claim, int]]) -> None:
        """Take attempts at small slices of replays, and process them in one job on Spark Connect.

        `process` then casts each slice's vote, or runs its own job if this one has left it out, and reports any error.
        """
        from ratchet.airflow.connect import SharedJob

        self._check_alive()
        works: dict[tuple[Claim, int], SliceWork] = {}
        with suppress(RatchetError):
            for claim, number in slices:
                if isinstance(work := take_try(self._ledger, self._spec, claim, number), SliceWork):
                    works[claim, number], self._taken[claim, number] = work, (work, None)
            # Only a slice's own job can keep its records.
            shared = [work for work in works.values() if work.is_small and not work.keeps]
            if len(shared) > 1:
                job = SharedJob(self._target.url, self._spec, shared, self._ledger, self._servers(), self._session)
                with log_progress(f"processing {counted(len(shared), 'small transaction')}"):
                    self._attend(job, slices[0][0])
                self._taken |= {key: (work, job.results.get(work.token)) for key, work in works.items()}

    def compute(self, lead: Claim, works: Sequence[SliceWork]) -> Outputs:
        """Process the followers of a batch in one job on Spark Connect. Their own attempts report any errors."""
        from ratchet.airflow.connect import FollowersJob

        self._check_alive()
        job = FollowersJob(self._target.url, self._spec, works, self._ledger, self._servers(), self._session)
        with suppress(RatchetError), log_progress(f"processing {counted(len(works), 'small transaction')}"):
            self._attend(job, lead)
        return job.outputs

    def process(self, claim: Claim, number: int) -> None:
        """Work on a slice until it has voted. An unsuitable Spark connection fails before an attempt is taken."""
        self._check_alive()
        if not self._target.connect:
            from ratchet.airflow.submit import check

            check(self._target)
        servers, taken = self._servers(), self._taken.pop((claim, number), None)
        work, computed = taken or (take_try(self._ledger, self._spec, claim, number), None)
        if isinstance(work, NothingToDo):
            get_logger().info(work.message)
            return
        with about(work.token), log_progress(f"processing {work.token}"):
            try:
                self._attend(self._job(work, computed, servers), claim)
            except (Fenced, Refused):
                if not was_lost(self._ledger, claim):
                    raise
                get_logger().warning(f"{claim}: PostgreSQL has lost its staged rows, so this run processes it again.")

    def _job(self, work: SliceWork, computed: Computed | None, servers: Servers) -> Job:
        log, spec, ledger, target = get_logger(), self._spec, self._ledger, self._target
        attempt = f" (attempt {work.token.try_number})" if work.token.try_number > 1 else ""
        if work.is_erasure:
            log.info(f"{work.token}: removing the rows of erased records, without Spark{attempt}")
            return LocalJob(spec, work, ledger, servers)
        log.info(
            f"{work.token}: processing {counted(sum(map(len, work.ranges)), 'offset')} on Spark connection "
            f"{target.connection}{attempt}: {', '.join(map(str, work.ranges))}"
        )
        if not target.connect:
            from ratchet.airflow.submit import SubmitJob

            return SubmitJob(target, work.token, ledger, servers, self._context)
        from ratchet.airflow.connect import ConnectJob
        from ratchet.spark.slice import write_computed

        if computed:
            write = partial(write_computed, spec, work, computed, ledger.url, servers)
            return LocalJob(spec, work, ledger, servers, write)
        return ConnectJob(target.url, spec, work, ledger, servers, self._session)

    def _attend(self, job: Job, claim: Claim) -> None:
        self._jobs.append(job)
        try:
            self._check_alive()
            get_logger().info(attend(job, self._ledger, claim, self._spec.lease_seconds))
        finally:
            self._jobs.remove(job)

    def _servers(self) -> Servers:
        # Temporary credentials expire, and one task may process slices for hours.
        if self._known_servers is None or monotonic() - self._known_servers[0] > _SERVERS_SECONDS:
            self._known_servers = monotonic(), connections.servers(self._spec)
        return self._known_servers[1]
