"""Builds wheels and virtual environments, and runs documented commands in them."""

import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from ratchet.dev.stack import CHECKOUT
from ratchet.dev.stack.server import environment
from tests.unit.test_docs import FENCE, section

UV = Path(sys.executable).with_name("uv")


def run(*command, **options) -> str:
    result = subprocess.run(list(map(str, command)), capture_output=True, text=True, **options)
    assert result.returncode == 0, f"{command}\n{result.stdout[-4000:]}\n{result.stderr[-4000:]}"
    return result.stdout


def copy_source(target: Path) -> Path:
    """Copy the source tree, so that a build leaves nothing in the checkout."""
    ignored = shutil.ignore_patterns(".*", "__pycache__", "*.egg-info", "node_modules", "build")
    return shutil.copytree(CHECKOUT, target, symlinks=True, ignore=ignored)


def build_wheel(source: Path) -> Path:
    """Build the source distribution, and the wheel from that."""
    run(UV, "build", "--no-build-isolation", "--python", sys.executable, cwd=source)
    (wheel,) = source.glob("dist/*.whl")
    return wheel


def code_blocks(page: str, heading: str) -> list[str]:
    return [text for _, _, text in FENCE.findall(section(CHECKOUT / "docs" / page, heading))]


@dataclass
class Shell:
    """A user's terminal in a project directory, with a virtual environment activated."""

    directory: Path
    venv: Path
    env: dict[str, str]

    @classmethod
    def create(cls, home: Path, lock: Path, python: str = sys.executable) -> "Shell":
        """The environment has a lock's packages, and pip is offline, so no upstream release affects a test."""
        venv, directory = home / "venv", home / "project"
        directory.mkdir(parents=True)
        run(python, "-m", "venv", venv)
        install = [UV, "pip", "install", "--python", venv, "--no-deps", "--no-build-isolation", "--require-hashes"]
        run(*install, "-r", Path(sys.prefix) / "installer.txt")
        run(*install, "-r", lock)
        env = {name: value for name, value in environment({}).items() if not name.startswith("RATCHET_")}
        env |= {"PATH": f"{venv / 'bin'}{os.pathsep}{env['PATH']}", "PIP_NO_INDEX": "1", "PYTHONDONTWRITEBYTECODE": ""}
        return cls(directory, venv, env | {"AIRFLOW_HOME": str(home / "airflow")})

    def run(self, script: str) -> str:
        return run("bash", "-euc", script, cwd=self.directory, env=self.env, stdin=subprocess.DEVNULL)

    def write(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
            (self.directory / name).write_text(text)
