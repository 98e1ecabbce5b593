"""Finds out whether a Spark Connect server's executors have ratchet, and which Python can run an upload."""

from __future__ import annotations

import json
import platform
import re
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from pyspark.errors import PySparkException
from pyspark.sql.types import StringType

from ratchet.errors import SettingsError
from ratchet.spark.deployment.archive import PYTHON
from ratchet.spark.sessions import Registry

if TYPE_CHECKING:
    from pyspark.sql.connect.session import SparkSession

WORKER_PYTHON = "spark.sql.execution.pyspark.python"
_WRONG_PYTHON = re.compile(r"PYTHON_VERSION_MISMATCH|Cannot run program|Error from python worker")
_WORKER_VERSION = re.compile(r"different version:? \(?(\d+)[., ]+(\d+)")


@dataclass(frozen=True)
class Executors:
    has_ratchet: bool
    python: str
    """The command that starts the client's version of Python."""
    platform: str
    uploads: str
    """The directory in which a session's files arrive."""


def has_reloading_workers(registry: Registry) -> bool:
    """Whether the server runs ratchet's worker daemon."""
    return registry.session.conf.get("spark.python.daemon.module", None) == "ratchet.spark.workers"


def bare_executors(
    registry: Registry, temporary_session: Callable[[], AbstractContextManager[SparkSession]]
) -> Executors | None:
    """Describe the executors, or return None if they have ratchet installed. The registry caches the answer.

    Raises:
        SettingsError: The executors cannot run this machine's packages.
    """
    if has_reloading_workers(registry):
        return None
    report = registry.get(f"executors.{PYTHON}")
    if report is None:
        if (version := registry.session.version).startswith("3."):
            raise SettingsError(f"The Spark Connect server runs Spark {version}. Use Spark 4.0 or later.")
        with temporary_session() as session:
            report = _probe(session)
        registry.set(f"executors.{PYTHON}", report)
    executors, here = Executors(**json.loads(report)), f"{platform.system()} {platform.machine()}"
    if executors.has_ratchet:
        return None
    if executors.platform != here:
        raise SettingsError(
            f"Spark's executors run on {executors.platform}, so they cannot use packages from this {here} machine. "
            "Install ratchet and your project on the executors, and restart the Spark Connect server."
        )
    return executors


def _probe(session: SparkSession) -> str:
    """Try the server's default Python, and then the client's version on the executors' PATH."""
    try:
        report = _report(session)
    except PySparkException as error:
        if not _WRONG_PYTHON.search(str(error)):
            raise
        version = _WORKER_VERSION.search(str(error))
        session.conf.set(WORKER_PYTHON, PYTHON)
        try:
            report = _report(session)
        except PySparkException as second:
            if not _WRONG_PYTHON.search(str(second)):
                raise
            problem = f"run Python {version[1]}.{version[2]}" if version else "cannot start their Python"
            raise SettingsError(
                f"Spark's executors {problem}, and this process needs Python {PYTHON.removeprefix('python')}. "
                f"Put {PYTHON} on the executors' PATH, or start the Spark Connect server with PYSPARK_PYTHON set to it."
            ) from error
        # Jobs reach this interpreter only through the launcher, whatever is installed in it.
        report["has_ratchet"] = False
    return json.dumps(report)


def _report(session: SparkSession) -> dict[str, object]:
    from pyspark.sql.connect.udf import UserDefinedFunction

    # A nested function is pickled by value, so it runs without ratchet.
    def describe() -> str:
        import os
        import subprocess
        import sys
        from importlib.util import find_spec

        from pyspark import SparkFiles

        is_isolated = os.environ.get("SPARK_JOB_ARTIFACT_UUID", "default") != "default"
        if is_isolated and os.getpgrp() == os.getppid() and "daemon" in sys.argv[0]:
            # Spark never ends this session's own daemon (SPARK-54055). End it when this worker closes the pipe.
            pipe, _ = os.pipe()
            subprocess.Popen(["/bin/sh", "-c", f"read _; sleep 5; kill {os.getppid()}"], stdin=pipe)
        files = SparkFiles.getRootDirectory()
        # An interpreter from the server's own --archives has another absolute path on every executor.
        python = sys.executable.replace(f"{os.getcwd()}/", "./", 1) if is_isolated else sys.executable
        report = {
            "has_ratchet": bool(find_spec("ratchet") and find_spec("ratchet.spark")),
            "python": python,
            "platform": f"{platform.system()} {platform.machine()}",
            "uploads": "." if is_isolated or os.path.samefile(files, ".") else files,
        }
        return json.dumps(report)

    # This class defaults to pickled rows, whereas `udf` may use Arrow, which the executors need not have.
    return json.loads(session.range(0, 1, 1, 1).select(UserDefinedFunction(describe, StringType())()).collect()[0][0])
