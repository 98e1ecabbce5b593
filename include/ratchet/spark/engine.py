"""The engines: a kept session of a Connect server, or a driver of its own; both run the same job."""

from __future__ import annotations

import os
import secrets
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, nullcontext, suppress
from functools import partial
from uuid import uuid4

from py4j.protocol import Py4JError
from pyspark.errors import PySparkException
from pyspark.sql import SparkSession

from ratchet import patches
from ratchet.errors import EngineUnreachable, SettingsError, SpecError
from ratchet.ledger.connection import Ledger
from ratchet.source.properties import login_modules
from ratchet.spark import failure, plan_cache
from ratchet.spark.batch_limits import BATCH_SETTINGS
from ratchet.spark.cache_markers import release_lost
from ratchet.spark.execution.environment import Environment as TransformEnvironment
from ratchet.spark.sessions import Registry, shared_ids
from ratchet.spark.shipping.sender import send_with_session
from ratchet.spark.shipping.snapshot import imported_afresh, modules_for, packages_of
from ratchet.spark.shipping.unpickling import CONNECT_MODE
from ratchet.spark.upload.layers import Environment
from ratchet.spark.upload.probe import bare_executors, has_reloading_workers
from ratchet.spark.upload.uploader import Uploader
from ratchet.spec.code import library_hash
from ratchet.spec.pipeline import Pipeline
from ratchet.transforms.kinds import Kind, kind_of

SETTINGS = {
    "spark.sql.session.timeZone": "UTC",
    # Sums that overflow and casts that fail must raise, never wrap or become null.
    "spark.sql.ansi.enabled": "true",
    **BATCH_SETTINGS,
    # A slice's records are cached for seconds, and compressing them would double the cost.
    "spark.sql.inMemoryColumnarStorage.compressed": "false",
    # QueryPlan needs every expression of a wide row.
    "spark.sql.debug.maxToStringFields": "10000",
}

Watch = Callable[[], AbstractContextManager[None]]

_MAY_HAVE_VIEWS = "ratchet.mayHaveViews"

RELEASE_SECONDS = 5
"""So long a server may take to answer that it forgets a session."""

_PATIENCE = {"max_retries": 12, "max_backoff": 5000}
"""A server that does not answer is asked again for about 45 s; Spark's own client would for ten minutes."""


_KEEPALIVE = {
    # The server takes more than one in five minutes for an attack.
    "grpc.keepalive_time_ms": 330_000,
    "grpc.keepalive_timeout_ms": 20_000,
    # Also where this end has long had nothing to say.
    "grpc.http2.max_pings_without_data": 0,
}
"""gRPC's settings by which a server that says nothing any more, but whose connections stand, is found out."""


@contextmanager
def connect_session(url: str, pipeline: str, code_hash: str) -> Iterator[SparkSession]:
    """A session of the Connect server at `url` (`sc://…`) for this block alone, kept for the next one.

    A kept session has warm workers and none of its last job's temporary views; nobody stops it, it expires. One whose
    job did not end well is released, and what it still does on the server ends. This process's connection ends with
    the block in any case: one that is left open would, at exit, try for ten minutes to reach a server that is gone.
    Raises EngineUnreachable when no server answers.
    """
    with _registry(url, pipeline) as registry, _lent_session(registry, url, pipeline, code_hash) as session:
        yield session


@contextmanager
def _lent_session(registry: Registry, url: str, pipeline: str, code_hash: str) -> Iterator[SparkSession]:
    with registry.lent(f"{pipeline} {code_hash} {library_hash()}") as ids:
        with _preparing(url, pipeline):
            session = _open_session(url, pipeline, ids)
        try:
            _drop_views(session)
            _track_commands(session)
            yield session
        except BaseException:
            _release(session)
            raise
        finally:
            _leave(session)


@contextmanager
def shared_session(url: str, pipeline: str, code_hash: str, *, cache_plans: bool = True) -> Iterator[SparkSession]:
    """A session that all jobs of this code share, also at the same time: for jobs that leave nothing in it.

    Its workers have the code loaded; jobs of other code, of the transform or of this library, have another session.
    Whoever ends a job interrupts its own operations by their tag. Raises EngineUnreachable when no server answers.
    """
    ids = shared_ids(url, f"{code_hash} {library_hash()} {cache_plans}")
    session = _open_session(url, pipeline, ids, None if cache_plans else plan_cache.DISABLED)
    try:
        yield session
    finally:
        _leave(session)


@contextmanager
def session_for(
    spec: Pipeline, url: str, kafka: Mapping[str, str] | None = None, *, preview: bool = False
) -> Iterator[SparkSession]:
    """The session in which a pipeline's slices are processed, shared where its lane leaves nothing behind.

    Executors without ratchet are sent it, the project, the modules for the login in `kafka`, and their dependencies.
    Each version of those files has its own sessions, and so its own Python workers. Other executors get the
    project's code with each task. Pass `preview` for code that may not be deployed, to keep it apart from live runs.
    """
    with prepared_session(spec, url, kafka, preview=preview) as (session, watch), watch():
        yield session


@contextmanager
def prepared_session(
    spec: Pipeline, url: str, kafka: Mapping[str, str] | None = None, *, preview: bool = False
) -> Iterator[tuple[SparkSession, Watch]]:
    """Like `session_for`, for several jobs. Run each in the `Watch`, which detects executors that lack an upload."""
    with _registry(url, spec.name) as registry:
        uploader, version, temporary = None, "", partial(_temporary_session, url, spec.name)
        with _preparing(url, spec.name):
            if executors := bare_executors(registry, temporary):
                environment = Environment(spec, login_modules(kafka or {}))
                uploader = Uploader(environment, executors, registry, temporary)
                version = environment.key
            packages = [] if uploader else packages_of(modules_for(spec, login_modules(kafka or {})))
            preview_key = ""
            if preview and not uploader:
                # ratchet's workers restart between versions. Spark's own need a session for each.
                digests = [] if has_reloading_workers(registry) else [package.digest for package in packages]
                preview_key = " ".join(["preview", *digests])
        is_own, is_large = needs_own_session(spec), plan_cache.would_fill(packages)
        # Evicting plans or changing batch limits in a shared session would disturb the other jobs in it.
        is_lent = is_own or kind_of(spec).only_spark is not None
        if is_lent:
            opening = _lent_session(registry, url, spec.name, preview_key or spec.code_hash + version)
        else:
            key = preview_key or version or spec.worker_code_hash
            opening = shared_session(url, spec.name, key, cache_plans=not is_large)
        watch = uploader.watching if uploader else nullcontext
        with opening as session, ExitStack() as stack:
            if uploader:
                with watch(), _preparing(url, spec.name):
                    uploader.prepare(session)
            send_with_session(session, spec, packages, preview=preview and not uploader)
            if is_own:
                # This transform runs here, not in the workers. Its module may use the session as it is imported.
                with TransformEnvironment(spec, session).active():
                    stack.enter_context(imported_afresh(spec))
                    kind_of(spec)
            yield session, watch
            if is_lent and is_large:
                plan_cache.evict(session)


def needs_own_session(spec: Pipeline) -> bool:
    """Whether each job on Spark Connect needs a session to itself, as that of a DataFrame transform does.

    Call this in place of `kind_of` before a session is open, so that the transform's module gets Connect's classes.
    """
    os.environ[CONNECT_MODE] = "1"
    try:
        return kind_of(spec) is Kind.FRAMES
    except SpecError:
        # The module may need a session. If not, the job meets the same error, and records it in the ledger.
        return True


def release_lost_caches(url: str, ledger: Ledger, pipeline: str) -> int:
    """Release what the pipeline's killed jobs have cached, and return their number. Raises EngineUnreachable."""
    with _registry(url, pipeline) as registry, _preparing(url, pipeline):
        return release_lost(registry.session, ledger, pipeline)


def needs_upload(url: str, pipeline: str) -> bool:
    """Whether the server's executors lack ratchet. Raises SettingsError if they could not run an upload."""
    with _registry(url, pipeline) as registry, _preparing(url, pipeline):
        return bare_executors(registry, partial(_temporary_session, url, pipeline)) is not None


@contextmanager
def _registry(url: str, pipeline: str) -> Iterator[Registry]:
    session = _open_session(url, pipeline, shared_ids(url, "registry"), activate=False)
    with closing(session.client):
        yield Registry(session)


@contextmanager
def _temporary_session(url: str, pipeline: str) -> Iterator[SparkSession]:
    session = _open_session(url, pipeline, iter([str(uuid4())]), activate=False)
    try:
        yield session
    finally:
        _release(session)
        _leave(session)


@contextmanager
def _preparing(url: str, pipeline: str) -> Iterator[None]:
    """Report a failure before the job starts as one of the server or this machine, never of the transform."""
    try:
        with failure.quiet(False):
            yield
    except PySparkException as error:
        raise EngineUnreachable(
            f"{pipeline}: could not prepare a Spark Connect session at {url.partition(';')[0]}: {failure.said(error)}; "
            "check that the server and its executors are running"
        ) from error
    except OSError as error:
        raise SettingsError(
            f"{pipeline}: could not pack the code for Spark: {error}. Make the project's files readable, and point "
            "TMPDIR at a writable directory with 1 GB free."
        ) from error


def _open_session(
    url: str, pipeline: str, ids: Iterator[str], settings: Mapping[str, str] | None = None, *, activate: bool = True
) -> SparkSession:
    """The server never opens an id again that was stopped or has expired, so then the next one is taken."""
    # A submitted driver has no use for these.
    from pyspark.sql.connect.client import DefaultChannelBuilder
    from pyspark.sql.connect.client.retries import DefaultPolicy
    from pyspark.sql.connect.plan import LogicalPlan
    from pyspark.sql.connect.proto import ConfigRequest, KeyValue
    from pyspark.sql.connect.session import SparkSession as ConnectSession

    # The server keeps analysed plans by a number that each client counts from 0: in a session that one process leaves
    # to the next, it would take a plan of the last job for one of this job, with the views that the last one had.
    patches.replace(LogicalPlan, "_nextPlanId", secrets.randbelow(2**62))
    separator = "" if url.endswith(";") else ";" if "/;" in url else "/;"
    for session in ids:
        # The builder that takes a channel leaves to its caller to say that this process is a client.
        os.environ[CONNECT_MODE] = "1"
        # Without settings this asks the server nothing yet.
        channel = DefaultChannelBuilder(f"{url}{separator}session_id={session}", list(_KEEPALIVE.items()))
        opened = ConnectSession.builder.channelBuilder(channel).create() if activate else ConnectSession(channel)
        opened.client.set_retry_policies([DefaultPolicy(**_PATIENCE)])
        try:
            # One round trip, which a closed session refuses.
            pairs = [KeyValue(key=name, value=value) for name, value in {**SETTINGS, **(settings or {})}.items()]
            with failure.quiet(False):
                opened.client.config(ConfigRequest.Operation(set=ConfigRequest.Set(pairs=pairs)))
            return opened
        except PySparkException as error:
            _leave(opened)
            gone = error
            if "INVALID_HANDLE" not in str(error):
                break
    raise EngineUnreachable(
        f"{pipeline}: could not open a Spark Connect session at {url.partition(';')[0]}: {failure.said(gone)}; "
        "check that the server is running, and that the connection's password is its token"
    ) from gone


def _drop_views(session: SparkSession) -> None:
    """What a transform has called by a name, the next one must not find: it is of other records."""
    if session.conf.get(_MAY_HAVE_VIEWS, None):
        for table in session.catalog.listTables():
            if table.isTemporary:
                session.catalog.dropTempView(table.name)
        session.conf.unset(_MAY_HAVE_VIEWS)


def _track_commands(session: SparkSession) -> None:
    """Mark the session when it runs a command. Only commands create views, and listing views costs a query."""
    execute = patches.original(session.client, "execute_command")

    def execute_and_mark(*args: object, **kwargs: object) -> object:
        result = execute(*args, **kwargs)
        session.conf.set(_MAY_HAVE_VIEWS, "true")
        return result

    patches.replace(session.client, "execute_command", execute_and_mark)


def _release(session: SparkSession) -> None:
    """Have the server forget the session; one that does not answer will when it expires."""
    release_session = patches.original(session.client, "release_session")

    def release() -> None:
        with suppress(Exception):
            release_session()

    asking = threading.Thread(target=release, daemon=True, name=f"release of {session.session_id}")
    asking.start()
    asking.join(RELEASE_SECONDS)


def _leave(session: SparkSession) -> None:
    """Close this end of the session, and forget it as the active one, which F.udf and others look for."""
    patches.replace(session, "release_session_on_close", False)
    session.stop()


def driver_session(name: str, *, quiet: bool = False) -> SparkSession:
    """A session of this driver's own, for an application that was submitted; EngineUnreachable if none is to be had.

    A `quiet` one's own log, which quotes whatever a task has raised, goes nowhere.
    """
    builder = SparkSession.builder.appName(name)
    for key, value in SETTINGS.items():
        builder = builder.config(key, value)
    if quiet:
        builder = builder.config("spark.log.level", "OFF")
    try:
        return builder.getOrCreate()
    except (Py4JError, PySparkException) as error:
        # The master has said nothing for a minute, mostly.
        why = " ".join(failure.said(error).partition("\n\n")[0].split())
        raise EngineUnreachable(
            f"{name}: could not start a Spark session: {why}; check that the master is running"
        ) from error
