"""A preview is refused if Python imports different code from another copy of the project."""

import os
import re
import shlex
import subprocess
import sys

import pytest

from ratchet import Append, Json, Pipeline, Topic
from ratchet.commands.local_code import check_not_shadowed
from ratchet.errors import SettingsError

UNUSED = ("levies/unused.py", "levies/__pycache__/fee.nbi", "levies/.ipynb_checkpoints/rates.csv")
FILES = {
    **dict.fromkeys(UNUSED, ""),
    "levies/__init__.py": "",
    "levies/fee.py": "import sqlalchemy\nfrom tariffs import rates\n",
    "levies/data/rates.csv": "",
    "tariffs/__init__.py": "",
    "tariffs/rates.py": "",
    "lone_fee.py": "",
    "ratchet_pipelines/p.py": """from ratchet import *
PIPELINE = Pipeline(name="p", source=Topic("t", value=Json("n int")), sinks=[Append("t", columns="n int")])
""",
}


def check(module="levies.fee"):
    sinks = [Append("t", columns="n int")]
    check_not_shadowed(Pipeline(name="p", source=Topic("t", value=Json("n int")), transform=f"{module}:f", sinks=sinks))


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


@pytest.mark.all
@pytest.mark.parametrize(
    ("deployed", "folder", "start", "edited", "module"),
    [
        ("deployed", "", "", "levies/fee.py", "levies.fee"),
        ("site-packages", "src", "src/levies", "tariffs/rates.py", "levies.fee"),
        ("branch/.venv/site-packages", "include", "", "levies/data/rates.csv", "levies.fee"),
        ("deployed", "dags", "dags", "lone_fee.py", "lone_fee"),
    ],
)
def test_only_a_different_copy_is_refused(tmp_path, monkeypatch, deployed, folder, start, edited, module):
    branch = tmp_path / "branch"
    write(tmp_path / deployed, FILES)
    write(branch / folder, FILES | dict.fromkeys(UNUSED, "# edited"))
    write(branch, {".git": "", "plugins/sqlalchemy/__init__.py": ""})
    monkeypatch.chdir(branch / start)
    monkeypatch.syspath_prepend(tmp_path / deployed)
    check(module)
    write(branch / folder, {edited: "# edited"})
    with pytest.raises(SettingsError, match=edited) as raised:
        check(module)
    monkeypatch.chdir(tmp_path)
    check(module)
    monkeypatch.chdir(branch / start)
    monkeypatch.syspath_prepend(shlex.split(re.search("put (.*) first", str(raised.value))[1])[0])
    check(module)


@pytest.mark.all
@pytest.mark.parametrize("command", ["preview p", "release p --dry-run", "replay p --from 1 --dry-run"])
def test_each_preview_refuses_an_edited_spec(tmp_path, command):
    spec = "ratchet_pipelines/p.py"
    write(tmp_path / "deployed", FILES)
    write(tmp_path / "branch/dags", {spec: FILES[spec].replace("n int", "n bigint")})
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(tmp_path / "deployed")}
    arguments = [sys.executable, "-m", "ratchet", *command.split()]
    result = subprocess.run(arguments, cwd=tmp_path / "branch", env=environment, capture_output=True, text=True)
    assert result.returncode and "first in PYTHONPATH" in result.stderr
