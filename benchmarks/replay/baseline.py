"""Runs this checkout's benchmark on the code of another git revision, with the installed dependencies."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from ratchet.dev.stack import CHECKOUT


def export(revision: str, folder: Path) -> Path:
    """Replace `folder` with a checkout of the revision, plus this benchmark."""
    archive = subprocess.run(["git", "archive", revision], cwd=CHECKOUT, stdout=subprocess.PIPE)
    if archive.returncode:
        raise SystemExit(f"git cannot export {revision}. Check the revision, and fetch the full history.")
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    subprocess.run(["tar", "-x"], cwd=folder, input=archive.stdout, check=True)
    shutil.copytree(Path(__file__).parent, folder / "benchmarks" / "replay", dirs_exist_ok=True)
    (folder / ".jars").symlink_to(CHECKOUT / ".jars")
    return folder


def measure_small(checkout: Path, transactions: int) -> float:
    output = checkout / "result.json"
    command = [
        sys.executable,
        "-m",
        "benchmarks.replay",
        f"--output={output}",
        "small",
        f"--transactions={transactions}",
    ]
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
    return json.loads(output.read_text())["seconds"]["replay"]
