"""Makes a Spark Connect session run its Python workers from uploaded layers.

Spark copies a session's files to every executor that it uses, but only for that session. The project is small, so each
session carries it. The other layers are sent in a temporary session when an executor lacks them, and stay in the
launcher's store. If executors come and go, each session carries those layers too.
"""

from __future__ import annotations

import inspect
import re
import shlex
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast
from uuid import uuid4

from pyspark.errors import PySparkException
from pyspark.sql.types import LongType, StructField, StructType

from ratchet.errors import EngineLost, SettingsError
from ratchet.logs import get_logger
from ratchet.spark.sessions import Registry
from ratchet.spark.upload import launcher
from ratchet.spark.upload.layers import Environment, build_cache
from ratchet.spark.upload.probe import WORKER_PYTHON, Executors
from ratchet.spark.version_check import IN_ARCHIVE, UPLOADED, checked

if TYPE_CHECKING:
    from pyspark.sql.connect.session import SparkSession

DAEMON_IDLE_SECONDS = 600
"""Below the 30 minutes after which an executor deletes an idle session's directory."""
_READY = "ratchet.ready"
_NEW_EXECUTORS = "new_executors"
_MISSING = re.compile(rf"{launcher.MISSING} ([\w,-]+)")
_START_FAILURE = re.compile(r"Error from python worker:\n(.*?)\nPYTHONPATH was|(Cannot run program[^\n]*)", re.DOTALL)
_NO_CLONES = {
    # With other values, `persist` clones the session and copies all its files.
    "spark.sql.sources.bucketing.autoBucketedScan.enabled": "false",
    "spark.sql.optimizer.canChangeCachedPlanOutputPartitioning": "true",
}


@dataclass(frozen=True)
class Uploader:
    environment: Environment
    executors: Executors
    registry: Registry
    temporary_session: Callable[[], AbstractContextManager[SparkSession]]

    def prepare(self, session: SparkSession) -> None:
        """Upload whatever the session or its executors lack. Several clients may do this at once.

        Raises:
            SettingsError: The executors cannot start Python with the layers.
            OSError: A layer could not be built.
        """
        state = session.conf.get(_READY, None)
        carries_all = self.registry.get(_NEW_EXECUTORS) is not None
        if state == "all" or (state and not carries_all):
            return
        carries_all |= str(session.conf.get("spark.dynamicAllocation.enabled", "false")).strip().lower() == "true"
        self._add_project(session, DAEMON_IDLE_SECONDS)
        if not carries_all and _missing_layers(session):
            with build_cache() as cache:
                # Another task may have uploaded them while this one waited for the lock.
                if missing := _missing_layers(session):
                    with self.temporary_session() as carrier:
                        self._add_project(carrier, 0)
                        self._add_libraries(carrier, missing, cache)
                        _missing_layers(carrier)
            # On a busy cluster, the temporary session does not reach every executor.
            carries_all = bool(_missing_layers(session))
        if carries_all:
            with build_cache() as cache:
                self._add_libraries(session, [layer.name for layer in self.environment.libraries], cache)
            _missing_layers(session)
        session.conf.set(_READY, "all" if carries_all else "project")

    @contextmanager
    def watching(self) -> Iterator[None]:
        """If a job meets an executor without the layers, make later sessions carry them, and raise EngineLost."""
        try:
            yield
        except Exception as error:
            if not any(_MISSING.search(str(each)) for each in (error, error.__cause__)):
                raise
            with suppress(PySparkException):
                self.registry.set(_NEW_EXECUTORS, "true")
            raise EngineLost(
                "A Spark executor does not have the uploaded packages yet. The next attempt sends them again."
            ) from error

    def _add_project(self, session: SparkSession, idle_seconds: int) -> None:
        """Add the project and the launcher. File names are unique, because Spark refuses to replace a file."""
        project = self.environment.project
        layers = [project.name, *(layer.name for layer in self.environment.libraries)]
        variables = self.environment.variables | {
            IN_ARCHIVE: UPLOADED,
            launcher.IDLE_SECONDS: str(idle_seconds),
        }
        with tempfile.TemporaryDirectory(prefix="ratchet-") as folder:
            code = Path(folder, f"{project.name}.{uuid4().hex}{launcher.SUFFIX}")
            self.environment.write(project, code)
            script = Path(folder, f"ratchet-python-{uuid4().hex}")
            script.write_text(f'#!/bin/sh\nexec {shlex.quote(self.executors.python)} -I "$0.py" "$@"\n')
            program = script.with_suffix(".py")
            call = f"launch({layers!a}, {variables!a}, os.path.dirname(__file__), sys.argv[1:])"
            program.write_text(f"{inspect.getsource(launcher)}\n{call}\n")
            session.addArtifacts(str(code), str(program), str(script), file=True)
        for name, value in {**_NO_CLONES, WORKER_PYTHON: f"{self.executors.uploads}/{script.name}"}.items():
            session.conf.set(name, value)

    def _add_libraries(self, session: SparkSession, names: Sequence[str], cache: Path) -> None:
        for layer in self.environment.libraries:
            if layer.name not in names:
                continue
            built = cache / f"{layer.name}.tar.gz"
            if not built.exists():
                get_logger().info(f"Packing {layer.name} for Spark's executors")
                self.environment.write(layer, built)
            built.touch()
            get_logger().info(f"Uploading {layer.name} ({built.stat().st_size / 1e6:,.1f} MB) to Spark Connect")
            with tempfile.TemporaryDirectory(prefix="ratchet-") as folder:
                link = Path(folder, f"{layer.name}.{uuid4().hex}{launcher.SUFFIX}")
                link.symlink_to(built)
                session.addArtifacts(str(link), file=True)


def _missing_layers(session: SparkSession) -> list[str]:
    """Start a worker on each core, which unpacks the session's layers. Return the layers that an executor lacks."""
    try:
        rows = cast(Any, session.range(100_000))
        rows.mapInArrow(
            checked(lambda batches: (batch[:0] for batch in batches)), StructType([StructField("id", LongType())])
        ).collect()
    except PySparkException as error:
        if missing := _MISSING.search(str(error)):
            return missing[1].split(",")
        if failure := _START_FAILURE.search(str(error)):
            reason = (failure[1] or failure[2]).strip().splitlines()[-1].strip()
            raise SettingsError(
                f"Spark's executors cannot start Python with the uploaded packages: {reason}. They need system "
                "libraries compatible with this machine's, and a local directory with 2 GB free that allows programs "
                "to run. Otherwise, install ratchet on them and restart the Spark Connect server."
            ) from error
        raise
    return []
