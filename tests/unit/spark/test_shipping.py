"""The project code that travels with a Spark task, loaded here by a process that stands for the worker."""

import os
import pickle
import shutil
import subprocess
import sys

import pytest
from pyspark import cloudpickle

from ratchet.spark.shipping import sender, snapshot

pytestmark = pytest.mark.all

FEES = "from importlib.resources import files\nFEE = {} + int((files('tariffs') / 'base.txt').read_text())"
WORKER = """
import pickle, sys
for task in pickle.load(sys.stdin.buffer):
    try:
        print(pickle.loads(task)())
    except Exception as error:
        print(repr(error))
"""


def write_package(root, fee, base):
    (root / "tariffs").mkdir(parents=True)
    (root / "tariffs/fees.py").write_text(FEES.format(fee))
    (root / "tariffs/base.txt").write_text(base)


def test_one_worker_runs_each_tasks_version(tmp_path, monkeypatch):
    def task(fee, base, function=lambda: __import__("tariffs.fees").fees.FEE):
        write_package(tmp_path / "driver", fee, base)
        monkeypatch.syspath_prepend(tmp_path / "driver")
        packages = snapshot.packages_of({"tariffs.fees"})
        shutil.rmtree(tmp_path / "driver")
        return sender.wrapper(packages, frozenset(), preview=False)(cloudpickle.dumps(function))

    write_package(tmp_path, 1, "10")
    large = "10" + " " * snapshot.MAX_BYTES
    tasks = [task(1, "10"), task(2, "10"), task(1, "20"), task(1, large), task(2, large, int), task(2, large)]
    env = os.environ | {"SPARK_LOCAL_DIRS": str(tmp_path / "local")}
    output = subprocess.check_output([sys.executable, "-c", WORKER], input=pickle.dumps(tasks), cwd=tmp_path, env=env)
    *fees, refusal = output.decode().splitlines()
    assert fees == ["11", "12", "21", "11", "0"]
    assert refusal.startswith("OtherCode") and "exceeds 4 MB" in refusal


@pytest.mark.parametrize(
    ("name", "size", "preview", "expected"),
    [("README", 1, False, "True"), ("a.keytab", 1, False, "True"), ("rates.csv", 5_000_000, True, "OtherCode")],
)
def test_a_file_that_only_the_driver_has(tmp_path, monkeypatch, name, size, preview, expected):
    for root in (tmp_path, tmp_path / "driver"):
        write_package(root, 1, "10")
    (tmp_path / "driver/tariffs" / name).write_text("x" * size)
    monkeypatch.syspath_prepend(tmp_path / "driver")
    packages = snapshot.packages_of({"tariffs.fees"})
    assert (f"tariffs/{name}" in packages[0].files) == (name == "README")
    is_installed = cloudpickle.dumps(lambda: "ratchet-projects" not in __import__("tariffs.fees").fees.__file__)
    tasks = [sender.wrapper(packages, frozenset(), preview=preview)(is_installed)]
    shutil.rmtree(tmp_path / "driver")
    output = subprocess.check_output([sys.executable, "-c", WORKER], input=pickle.dumps(tasks), cwd=tmp_path)
    assert output.decode().startswith(expected)


def test_pandas_3_causes_no_warning():
    script = "import pandas; pandas.__version__ = '3.0.0'; import ratchet.spark.engine, pyspark.sql.connect.session"
    assert subprocess.run([sys.executable, "-c", script], capture_output=True, check=True).stderr == b""
