"""Server programs from conda-forge, installed on first use."""

import shutil
import subprocess
from pathlib import Path

import pytest

from ratchet.dev.stack import CHECKOUT


def conda_program(package: str, program: str) -> Path:
    """Return the path of a program in a package such as `etcd=3.4`."""
    prefix = (CHECKOUT / ".jars" / "conda").resolve() / package.replace("=", "-")
    if not (prefix / "bin" / program).exists():
        micromamba = shutil.which("micromamba") or pytest.fail(f"Install micromamba, which downloads {package}.")
        subprocess.run([micromamba, "create", "-qy", "-p", prefix, "-c", "conda-forge", package], check=True)
    return prefix / "bin" / program
