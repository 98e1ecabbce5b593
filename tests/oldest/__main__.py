"""`python -m tests.oldest [PYTEST ARGUMENTS]`: run the ledger and acceptance tests on the oldest supported versions.

The working tree is copied to `.state/oldest` and installed there from this folder's lock. Test paths among the
arguments replace the default ones. `python -m tests.oldest --lock` updates the lock from the lower bounds in
pyproject.toml.
"""

from __future__ import annotations

import filecmp
import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.oldest import postgres

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
COPY = ROOT / ".state" / "oldest"
LOCK = HERE / "requirements.txt"
PYTHON = "3.11"


def update_lock() -> None:
    command = [sys.executable, "-m", "uv", "pip", "compile", "pyproject.toml", "--all-extras", "--group", "test"]
    command += ["--resolution", "lowest-direct", "--python-version", PYTHON, "--python-platform", "linux"]
    command += ["--generate-hashes", "--no-header", "--no-annotate", "--quiet", "-o", str(LOCK)]
    subprocess.run(command, cwd=ROOT, check=True)


def copy_working_tree() -> None:
    """Update the copy. Unchanged files are not touched, so that make and numba can reuse their results."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(command, cwd=ROOT, text=True).split("\0")
    sources = {name: ROOT / name for name in names if (ROOT / name).is_file()} | {"requirements.txt": LOCK}
    COPY.mkdir(parents=True, exist_ok=True)
    manifest = COPY / ".copied"
    for name in manifest.read_text().split("\0") if manifest.exists() else ():
        if name not in sources:
            (COPY / name).unlink(missing_ok=True)
    manifest.write_text("\0".join(sources))
    for name, source in sources.items():
        target = COPY / name
        if not (target.exists() and filecmp.cmp(source, target, shallow=False)):
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, target)
    if not (COPY / ".jars").exists():
        # Saves the download of those that do not depend on the Spark version.
        shutil.copytree(ROOT / ".jars", COPY / ".jars")


def run_tests(arguments: list[str]) -> None:
    if not (postgres.PROGRAMS / "postgres").exists():
        sys.exit(
            f"PostgreSQL {postgres.MAJOR} is not in {postgres.PROGRAMS}. Install it (Debian: apt-get install "
            f"postgresql-{postgres.MAJOR}), or set RATCHET_POSTGRES_BIN to the folder of its programs."
        )
    if not (python := shutil.which(f"python{PYTHON}")):
        sys.exit(f"The oldest supported Python is {PYTHON}. Put python{PYTHON} on PATH.")
    copy_working_tree()
    os.chdir(COPY)
    for name in ("PYTHONPATH", "PYTHONDONTWRITEBYTECODE", "VIRTUAL_ENV"):
        os.environ.pop(name, None)
    subprocess.run(["make", "-s", f"PYTHON={python}", "install", ".jars/store/.installed"], check=True)
    os.environ["RATCHET_POSTGRES_BIN"] = str(postgres.link_programs(COPY / ".postgres"))
    command = [str(COPY / ".venv" / "bin" / "python"), "-m", "pytest", "-p", "tests.oldest.plugin", "--quick"]
    os.execv(command[0], [*command, "-o", "testpaths=tests/ledger tests/acceptance", *arguments])


if __name__ == "__main__":
    try:
        if sys.argv[1:] == ["--lock"]:
            update_lock()
        else:
            run_tests(sys.argv[1:])
    except subprocess.CalledProcessError as error:
        sys.exit(error.returncode)
