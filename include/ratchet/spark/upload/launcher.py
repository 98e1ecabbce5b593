"""Starts Python on a Spark executor with uploaded layers on its path. It imports only the standard library.

Each layer is unpacked once per executor, into Spark's local directory. It therefore outlives sessions, keeps the code
that Python and numba compile, and is deleted with the executor.
"""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import sys
import tarfile
import time
from collections.abc import Sequence
from pathlib import Path

MISSING = "ratchet layers not on this executor:"
UNUSED_SECONDS = 2 * 86_400
"""Longer than a session is reused, so that no session loses a layer."""
SUFFIX = ".layer"
"""Spark would unpack a file named .tar.gz for every session."""
IDLE_SECONDS = "RATCHET_DAEMON_IDLE_SECONDS"
"""The variable that says how long the daemon stays without workers. Spark ends idle workers after a minute or two."""
_MANIFEST = "files.json"


def launch(layers: Sequence[str], variables: dict[str, str], uploads: str, arguments: list[str]) -> None:
    """Replace this process with Python, run with Spark's `arguments`. `uploads` has the session's files."""
    store = Path(os.environ["SPARK_LOCAL_DIRS"].split(",")[0], "ratchet").absolute()
    if missing := install(store, layers, Path(uploads)):
        sys.exit(f"{MISSING} {','.join(missing)}")
    path = [str(store / layer / folder_of(layer)) for layer in layers]
    os.environ.update(variables, PYTHONPATH=os.pathsep.join(filter(None, [*path, os.environ.get("PYTHONPATH")])))
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    if arguments[:2] == ["-m", "pyspark.daemon"]:
        arguments = ["-m", "ratchet.spark.upload.daemon", *arguments[2:]]
    # Without -P, a copy of the project in the working directory would hide the uploaded one.
    os.execv(sys.executable, [sys.executable, "-P", *arguments])


def folder_of(layer: str) -> str:
    """Return the folder that holds a layer's modules. Error messages tell user code from libraries by this name."""
    return "code" if layer.startswith("project-") else "site-packages"


def install(store: Path, layers: Sequence[str], uploads: Path) -> list[str]:
    """Unpack the layers that the store lacks, delete unused ones, and return the layers that are still missing.

    The layers stay locked against deletion until this process and its children end.
    """
    store.mkdir(mode=0o700, parents=True, exist_ok=True)
    missing: list[str] = []
    with (store / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for layer in layers:
            if not _is_complete(store / layer):
                archive = next(uploads.glob(f"{layer}.*{SUFFIX}"), None)
                if archive is None:
                    missing.append(layer)
                    continue
                _unpack(archive, store / layer)
            in_use = os.open(store / layer, os.O_RDONLY)
            os.set_inheritable(in_use, True)
            fcntl.flock(in_use, fcntl.LOCK_SH)
            os.utime(in_use)
        _prune(store)
    return missing


def _is_complete(layer: Path) -> bool:
    """Check every file, because Spark's local directory is often in /tmp, where old files are cleaned up."""
    try:
        return all(os.path.exists(f"{layer}/{name}") for name in json.loads((layer / _MANIFEST).read_text()))
    except (OSError, ValueError):
        return False


def _unpack(archive: Path, layer: Path) -> None:
    shutil.rmtree(layer, ignore_errors=True)
    layer.mkdir(exist_ok=True)
    with tarfile.open(archive) as files:
        # Python has the filter from 3.11.4.
        files.extraction_filter = getattr(tarfile, "data_filter", None)
        files.extractall(layer)
        (layer / _MANIFEST).write_text(json.dumps(files.getnames()))


def _prune(store: Path) -> None:
    for layer in store.iterdir():
        if layer.is_dir() and layer.stat().st_mtime < time.time() - UNUSED_SECONDS:
            descriptor = os.open(layer, os.O_RDONLY)
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(layer, ignore_errors=True)
            except BlockingIOError:
                pass
            finally:
                os.close(descriptor)
