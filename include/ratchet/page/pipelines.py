"""The API server's cache of pipeline specs and ledger connections."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Mapping
from pathlib import Path
from threading import Lock

from airflow.configuration import conf

from ratchet.airflow.connections import ledger_url
from ratchet.errors import SpecError
from ratchet.ledger import iam
from ratchet.ledger.connection import Ledger
from ratchet.spec import project
from ratchet.spec.loading import modules, read_specs
from ratchet.spec.pipeline import Pipeline

LOCK_SECONDS = 5
"""The lock timeout of queries, because a migration can lock a table for a long time."""
_SUFFIXES = (".py", ".avsc", ".proto", ".desc", ".binpb")
_Stamp = tuple[tuple[str, int, int], ...]


class Pipelines:
    """Caches specs and ledgers between requests. Specs are reloaded when a file in their package changes."""

    def __init__(self) -> None:
        # Airflow does not put the DAGs folder on the API server's path.
        project.add_to_path(Path(conf.get_mandatory_value("core", "dags_folder")))
        self._lock = Lock()
        self._specs: Mapping[str, Pipeline] = {}
        self._stamp: _Stamp | None = None
        self._ledgers: dict[tuple[str, bool], Ledger] = {}

    def specs(self) -> Mapping[str, Pipeline]:
        """Every spec that can be read, by name."""
        with self._lock:
            stamp = _stamp()
            if stamp != self._stamp:
                # The server outlives a deploy, and Python reads a module once.
                for module in modules():
                    sys.modules.pop(module, None)
                importlib.invalidate_caches()
                self._specs, self._stamp = read_specs()[0], stamp
            return self._specs

    def spec(self, name: str) -> Pipeline:
        """Return a pipeline's spec. Raises SpecError if it is missing or cannot be loaded."""
        pipeline = self.specs().get(name)
        if pipeline is None:
            raise SpecError(
                f"pipeline {name!r} does not exist, or its spec cannot be loaded. Run `ratchet validate` for details."
            )
        return pipeline

    def ledger(self, spec: Pipeline, *, waits: bool = False) -> Ledger:
        """Return a spec's ledger. Raises SettingsError if its connection is missing or invalid.

        Actions pass `waits` to wait for locks. Otherwise Locked is raised after LOCK_SECONDS, so that blocked requests
        do not hold up other users.
        """
        url, key = ledger_url(spec.ledger), (spec.ledger, waits)
        with self._lock:
            cached = self._ledgers.get(key)
            if cached is None or iam.renewed(cached.url) != url:
                # Requests that use the old ledger keep their connections until they end.
                seconds = 0 if waits else LOCK_SECONDS
                self._ledgers[key] = Ledger(url, "ratchet page", waits=False, lock_seconds=seconds)
            return self._ledgers[key]


def _stamp() -> _Stamp:
    """Return the name, modification time and size of each file in the spec package."""
    folders = project.folders_of(project.spec_package())
    files = sorted(file for folder in folders for file in folder.rglob("*") if file.suffix in _SUFFIXES)
    stats = [(str(file), file.stat()) for file in files]
    return tuple((name, stat.st_mtime_ns, stat.st_size) for name, stat in stats)
