"""Test environments with other versions than requirements.txt: a copy of the working tree, installed from a lock."""

import filecmp
import os
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]


def find_python(version: str) -> str:
    """Return the path of a minor version of Python, also if pyenv has it but has not selected it."""
    command = [f"python{version}", "-c", "import sys; print(sys._base_executable)"]
    with suppress(OSError, subprocess.CalledProcessError):
        return subprocess.check_output(command, env=os.environ | {"PYENV_VERSION": version}, text=True).strip()
    sys.exit(f"These tests need Python {version}. Put python{version} on PATH.")


def write_lock(lock: Path, python: str, *options: str | Path) -> None:
    command = [sys.executable, "-m", "uv", "pip", "compile", "pyproject.toml", *options]
    command += ["--python-version", python, "--python-platform", "linux"]
    _call([*command, "--generate-hashes", "--no-header", "--no-annotate", "--quiet", "-o", lock], ROOT)


def install(lock: Path, python: str, *targets: str) -> Path:
    """Install a copy of the working tree in `.state`, under the name of the lock's folder, and return its path."""
    interpreter, copy = find_python(python), ROOT / ".state" / lock.parent.name
    _copy_working_tree(copy, lock)
    for name in ("PYTHONPATH", "PYTHONDONTWRITEBYTECODE", "VIRTUAL_ENV"):
        os.environ.pop(name, None)
    _call(["make", "-s", f"PYTHON={interpreter}", "install", ".jars/store/.installed", *targets], copy)
    return copy


def run_pytest(copy: Path, default_paths: str, *arguments: str) -> None:
    """Replace this process with pytest in the copy. Test paths among the arguments replace the default ones."""
    os.chdir(copy)
    python = str(copy / ".venv" / "bin" / "python")
    os.execv(python, [python, "-m", "pytest", "-o", f"testpaths={default_paths}", *arguments])


def _call(command: list, directory: Path) -> None:
    if status := subprocess.call(command, cwd=directory):
        sys.exit(status)


def _copy_working_tree(copy: Path, lock: Path) -> None:
    """Update the copy. Unchanged files are not touched, so that make and numba can reuse their results."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(command, cwd=ROOT, text=True).split("\0")
    sources = {name: ROOT / name for name in names if (ROOT / name).is_file()} | {"requirements.txt": lock}
    copy.mkdir(parents=True, exist_ok=True)
    manifest = copy / ".copied"
    for name in manifest.read_text().split("\0") if manifest.exists() else ():
        if name not in sources:
            (copy / name).unlink(missing_ok=True)
    manifest.write_text("\0".join(sources))
    for name, source in sources.items():
        target = copy / name
        if not (target.exists() and filecmp.cmp(source, target, shallow=False)):
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, target)
    if not (copy / ".jars").exists():
        # Saves the download of those that do not depend on the Spark version.
        shutil.copytree(ROOT / ".jars", copy / ".jars")
