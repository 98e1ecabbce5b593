"""A try at a slice through a Spark Connect server, in this process, with a tag that can be interrupted."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from types import MappingProxyType
from typing import Any

from pyspark.errors import PySparkException

from ratchet.airflow.reporting.progress import report_spark_tasks
from ratchet.features.attempts import process_slice
from ratchet.features.corrections.batches.results import Output
from ratchet.ledger.connection import Ledger
from ratchet.ledger.work import SliceToken, SliceWork, counted
from ratchet.logs import get_logger
from ratchet.protocol.failures import errors_recorded
from ratchet.spark import failure
from ratchet.spark.cache_markers import release_lost
from ratchet.spark.engine import session_for
from ratchet.spark.servers import Servers
from ratchet.spark.shared_job import Computed
from ratchet.spark.slice import compute_followers, compute_small, run_slice
from ratchet.spark.task_session import TaskSession
from ratchet.spec.pipeline import Pipeline

SECONDS_TO_STOP = 10
"""A server that does not answer cannot be told to stop, and holds up nobody for longer."""


class ConnectJob:
    """The job function in a kept session of the server at `url`; every operation carries the try's tag."""

    def __init__(
        self,
        url: str,
        spec: Pipeline,
        work: SliceWork,
        ledger: Ledger,
        servers: Servers,
        shared: TaskSession | None = None,
    ):
        self._spec, self._work, self._ledger, self._servers = spec, work, ledger, servers
        self._open_session = shared.use if shared else partial(session_for, spec, url)
        self._brokers = shared.brokers if shared else None
        token = work.token
        self.tag = f"ratchet-{token.pipeline}-{token.txid}-{token.epoch}-{token.slice}-{token.try_number}"
        self._session: Any = None
        self._left = threading.Event()

    def run(self) -> str:
        with errors_recorded(self._ledger, self._work.token), self._tagged_session() as session:
            run = partial(run_slice, session, self._spec, self._work, self._ledger.url, self._servers, self._brokers)
            return str(process_slice(self._ledger, self._spec, self._work, run, self._servers.open))

    @contextmanager
    def _tagged_session(self) -> Iterator[Any]:
        with self._open_session(self._servers.kafka) as session:
            session.addTag(self.tag)
            self._session = session
            self._session.registerProgressHandler(report_spark_tasks)
            try:
                if self._work.token.try_number > 1 or self._work.token.epoch > 1:
                    # The job reports a lost server by itself.
                    with suppress(PySparkException), failure.quiet(self._spec.private):
                        release_lost(session, self._ledger, self._spec.name)
                yield session
            finally:
                self._session = None
                self._left.set()

    def stop(self) -> None:
        session = self._session
        if session is not None:
            threading.Thread(target=self._interrupt, args=(session,), daemon=True, name=f"stop of {self.tag}").start()
            # What the job has persisted in the kept session goes when it ends; this process may end sooner.
            self._left.wait(SECONDS_TO_STOP)

    def _interrupt(self, session: Any) -> None:
        try:
            session.interruptTag(self.tag)
        except Exception as error:
            # The try is fenced by the ledger, so it matters to nobody but the server.
            get_logger().warning(f"Could not cancel Spark job {self.tag}: {failure.said(error)}")


class SharedJob(ConnectJob):
    """Processes several small slices under the first one's tag, without casting their votes."""

    def __init__(
        self,
        url: str,
        spec: Pipeline,
        works: Sequence[SliceWork],
        ledger: Ledger,
        servers: Servers,
        shared: TaskSession | None = None,
    ):
        super().__init__(url, spec, works[0], ledger, servers, shared)
        self._works = works
        self.results: dict[SliceToken, Computed] = {}

    def run(self) -> str:
        with self._tagged_session() as session:
            self.results = compute_small(session, self._spec, self._works, self._servers, self._brokers, writes=True)
        return f"One Spark job has processed {len(self.results)} of {counted(len(self._works), 'small transaction')}."


class FollowersJob(SharedJob):
    """Computes the followers of a batch, and writes nothing."""

    outputs: Mapping[SliceToken, Output] = MappingProxyType({})

    def run(self) -> str:
        with self._tagged_session() as session:
            self.outputs = compute_followers(session, self._spec, self._works, self._servers, self._brokers)
        return f"One Spark job has processed {len(self.outputs)} of the next {counted(len(self._works), 'replay')}."
