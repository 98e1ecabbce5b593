"""The check that runs on a Spark executor before each task, here in a process with its own copy of the code."""

import os
import re
import shutil
import subprocess
import sys

import pytest
from pyspark import cloudpickle

from ratchet.dev.stack.checkout import PACKAGE
from ratchet.spark.version_check import IN_ARCHIVE, checked
from ratchet.spec.loading import load_pipeline


@pytest.fixture
def executor(tmp_path):
    shutil.copytree(PACKAGE, tmp_path / "ratchet", ignore=shutil.ignore_patterns("web"))

    def run(function, **env):
        script = "import pickle, sys; print(list(pickle.load(sys.stdin.buffer)([1, 2])))"
        command, task = [sys.executable, "-c", script], cloudpickle.dumps(function)
        result = subprocess.run(command, input=task, cwd=tmp_path, env=os.environ | env, capture_output=True)
        return (result.stdout + result.stderr).decode().splitlines()[-1]

    return run


def test_a_different_version_is_refused_even_if_it_lacks_the_check(executor, tmp_path):
    assert executor(checked(iter)) == "[1, 2]"
    (tmp_path / "ratchet/spark/version_check.py").unlink()
    assert "OtherCode: A Spark executor has a different version of ratchet" in executor(checked(iter))


def test_a_missing_ratchet_names_the_archive_command(executor, tmp_path):
    (tmp_path / "ratchet/errors.py").unlink()
    assert re.search("cannot import ratchet .*`ratchet archive`", executor(checked(iter)))


def test_an_archive_with_an_old_transform_is_refused(executor, tmp_path, monkeypatch):
    monkeypatch.delenv("RATCHET_PIPELINES", raising=False)
    task = checked(iter, load_pipeline("flights"))
    assert executor(task, **{IN_ARCHIVE: "1"}) == "[1, 2]"
    (tmp_path / "jobs").mkdir()
    for name in ("__init__.py", "flights.py"):
        (tmp_path / "jobs" / name).touch()
    assert "archive lacks the current jobs.flights" in executor(task, **{IN_ARCHIVE: "1"})


def test_every_function_sent_to_executors_is_checked():
    calls = [name for file in PACKAGE.rglob("*.py") for name in re.findall(r"\.mapInArrow\(\s*(\w+)", file.read_text())]
    assert set(calls) == {"checked"}
