"""Runs this checkout's benchmark on the code of another git revision, with the installed dependencies."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from ratchet.dev.stack import CHECKOUT

_RUNNER = "benchmarks/harness/runner.py"
_INTERNAL = "history.py"
"""This module calls the protocol directly, so a revision keeps its own."""


def export(revision: str, folder: Path, *benchmarks: str) -> Path:
    """Replace `folder` with a checkout of the revision, plus the runner, this benchmark and the named ones."""
    archive = subprocess.run(["git", "archive", revision], cwd=CHECKOUT, stdout=subprocess.PIPE)
    if archive.returncode:
        raise SystemExit(f"git cannot export {revision}. Check the revision, and fetch the full history.")
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    subprocess.run(["tar", "-x"], cwd=folder, input=archive.stdout, check=True)
    ignore = shutil.ignore_patterns(_INTERNAL) if (folder / "benchmarks" / "replay" / _INTERNAL).exists() else None
    for name in ("replay", *benchmarks):
        shutil.copytree(CHECKOUT / "benchmarks" / name, folder / "benchmarks" / name, ignore=ignore, dirs_exist_ok=True)
    (folder / _RUNNER).parent.mkdir(exist_ok=True)
    shutil.copy(CHECKOUT / _RUNNER, folder / _RUNNER)
    (folder / ".jars").symlink_to(CHECKOUT / ".jars")
    return folder


def run(checkout: Path, benchmark: str, *arguments: str) -> dict[str, Any]:
    """Run a benchmark in an exported checkout, and return its results."""
    output = checkout / "result.json"
    command = [sys.executable, "-m", f"benchmarks.{benchmark}", f"--output={output}", *arguments]
    with subprocess.Popen(
        command, cwd=checkout, env={**os.environ, "PYTHONPATH": str(checkout / "include")}
    ) as process:
        try:
            status = process.wait()
        finally:
            # subprocess.run would kill it on an interrupt, and leave its servers running.
            process.terminate()
    if status:
        raise SystemExit("The baseline's benchmark failed. See its output above.")
    return json.loads(output.read_text())
