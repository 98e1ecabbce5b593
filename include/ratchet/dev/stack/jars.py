"""Downloads the Java libraries listed in ivy.xml, using the Ivy that pyspark ships.

`python -m ratchet.dev.stack.jars CONFIGURATION...` downloads them into the project's `.jars`.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from importlib.metadata import version
from pathlib import Path

from ratchet.dev.stack.checkout import CHECKOUT
from ratchet.dev.stack.connect import spark_home
from ratchet.dev.stack.prerequisites import java
from ratchet.errors import StackError

IVY_FILE = Path(__file__).with_name("ivy.xml")
_STAMP = ".fetched"


def fetch(project: Path, configurations: Sequence[str], say: Callable[[str], None] = print) -> None:
    """Fill `project/.jars/CONFIGURATION` for each configuration that is missing or out of date.

    A folder appears only when it is complete, so an interrupted download can be repeated.

    Raises:
        StackError: Java is missing, or the download failed.
    """
    folder = project / ".jars"
    missing = [name for name in configurations if not _contains(folder / name / _STAMP, _stamp(name))]
    if not missing:
        return
    folder.mkdir(parents=True, exist_ok=True)
    say(f"downloading Java libraries ({', '.join(missing)}) into {folder}")
    with tempfile.TemporaryDirectory(prefix="download-", dir=folder) as temporary:
        _download(missing, Path(temporary))
        for name in missing:
            Path(temporary, name, _STAMP).write_text(_stamp(name))
            shutil.rmtree(folder / name, ignore_errors=True)
            Path(temporary, name).rename(folder / name)


def _spark_series() -> str:
    """The Kafka connector uses Spark's internal classes, so it must come from the installed release series."""
    return ".".join(version("pyspark").split(".")[:2])


def _stamp(configuration: str) -> str:
    return IVY_FILE.read_text() + (_spark_series() if configuration == "spark" else "")


def _contains(file: Path, text: str) -> bool:
    return file.exists() and file.read_text() == text


def _download(configurations: Sequence[str], target: Path) -> None:
    ivy = next(spark_home().glob("jars/ivy-*.jar"), None)
    if ivy is None:
        raise StackError("The installed pyspark has no jars. Install the package pyspark, not only pyspark-client.")
    command = [str(java()), f"-Dspark.series={_spark_series()}", "-jar", str(ivy), "-ivy", str(IVY_FILE)]
    # Two installations that share an Ivy cache break each other's downloads.
    command += ["-cache", str(target / "cache")]
    command += ["-confs", *configurations, "-retrieve", "[conf]/[artifact]-[revision](-[classifier]).[ext]"]
    result = subprocess.run(command, cwd=target, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if result.returncode:
        log = "\n".join(result.stdout.splitlines()[-15:])
        raise StackError(f"Ivy could not download the Java libraries. Check access to Maven Central.\n{log}")


if __name__ == "__main__":
    try:
        fetch(CHECKOUT, sys.argv[1:])
    except StackError as error:
        sys.exit(str(error))
