"""Imports libraries in the Airflow processes that fork tasks and DAG parsers, so that no fork pays for them.

Users' code is never preloaded. If ratchet's own files change, a fork drops its modules and imports them again.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Sequence
from functools import cache
from hashlib import sha256
from importlib import import_module
from pathlib import Path

DISABLE = "RATCHET_NO_PRELOAD"
"""If this environment variable is set, nothing is preloaded."""

_FOR_PARSING = ("ratchet.airflow.dags", "ratchet.airflow.arrivals")
_FOR_TASKS = (
    *_FOR_PARSING,
    "airflow.sdk.execution_time.task_runner",
    "kafka",
    "pandas",
    "psycopg",
    "pyarrow",
    "pyspark.sql.connect.session",
    "sqlalchemy.dialects.postgresql",
    "ratchet.airflow.connect",
    "ratchet.operate.attention",
    "ratchet.operate.upkeep",
    "ratchet.protocol.another",
    "ratchet.protocol.begin",
    "ratchet.protocol.commit",
    "ratchet.source.kafka",
    "ratchet.source.record_size",
)
_PACKAGE = Path(__file__).parents[1]


@cache
def preload() -> None:
    """Import what this process's forks need. A failure is logged, and the forks then report it."""
    modules = () if os.environ.get(DISABLE) else _modules_for(sys.argv)
    if not modules:
        return
    # A file that changes during the imports must count as changed.
    stamps, digest = _stamps(), _digest()
    os.register_at_fork(after_in_child=lambda: _forget_if_changed(stamps, digest))
    try:
        for module in modules:
            import_module(module)
    except Exception:
        logging.getLogger(__name__).warning("ratchet could not preload its modules.", exc_info=True)


def _modules_for(command: Sequence[str]) -> tuple[str, ...]:
    if "dag-processor" in command:
        return _FOR_PARSING
    if not {"scheduler", "worker"} & set(command):
        return ()
    from airflow.configuration import conf

    if "scheduler" in command:
        return _FOR_TASKS if "LocalExecutor" in conf.get("core", "executor") else ()
    # With lazy loading, a Celery worker leaves plugins to its forks, and every task of every DAG would pay.
    return () if conf.getboolean("core", "lazy_load_plugins") else _FOR_TASKS


def _forget_if_changed(stamps: object, digest: bytes) -> None:
    if _stamps() != stamps and _digest() != digest:
        for module in [name for name in sys.modules if name.partition(".")[0] == "ratchet"]:
            del sys.modules[module]


def _stamps() -> object:
    """Return the times of the source files, which cost less to read than their content."""
    try:
        return [
            os.stat(os.path.join(folder, name)).st_ctime_ns
            for folder, _, names in os.walk(_PACKAGE)
            for name in names
            if name.endswith(".py")
        ]
    except OSError:
        return object()


def _digest() -> bytes:
    """Hash the source files, or return an empty value while they are being replaced."""
    try:
        return sha256(b"".join(file.read_bytes() for file in sorted(_PACKAGE.rglob("*.py")))).digest()
    except OSError:
        return b""
