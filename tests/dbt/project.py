"""A dbt project that uses the package as its guide says."""

import fcntl
import json
import os
import re
import subprocess
import sys
from pathlib import Path

from sqlalchemy import make_url

from ratchet.dev.stack import CHECKOUT

PACKAGES = "dbt-core==1.10.23", "dbt-postgres==1.10.0"
GUIDE = (CHECKOUT / "docs/guides/dbt.md").read_text()
FILES = dict(re.findall(r"```\w+ (\S+)\n(.*?)```", GUIDE, re.S))
CONFIG = "{{ config(materialized='ratchet_incremental') }}\n"


def install() -> Path:
    """Return the path of dbt, in an environment of its own."""
    home = CHECKOUT / ".state" / "dbt"
    marker = home / " ".join(PACKAGES)
    with home.with_suffix(".lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not marker.exists():
            subprocess.run([sys.executable, "-m", "venv", "--clear", home], check=True)
            subprocess.run([home / "bin/pip", "install", "--quiet", *PACKAGES], check=True)
            marker.touch()
    return home / "bin/dbt"


class Project:
    def __init__(self, folder: Path, url: str, sinks):
        self.folder, self._program = folder, install()
        self.write("dbt_project.yml", "name: reports\nprofile: reports\nflags: {send_anonymous_usage_stats: false}\n")
        self.write("packages.yml", FILES["packages.yml"].replace("../ratchet", str(CHECKOUT)))
        others = "".join(f"      - name: {sink}\n" for sink in sinks if sink != "orders")
        self.write("models/sources.yml", FILES["models/sources.yml"] + others)
        self.connect(url)
        self.dbt("deps")

    def connect(self, url: str) -> None:
        parts = make_url(url)
        target = {"host": parts.host, "port": parts.port, "user": parts.username, "password": parts.password}
        target |= {"type": "postgres", "dbname": parts.database, "schema": "reports", "threads": 2}
        self.write("profiles.yml", json.dumps({"reports": {"target": "test", "outputs": {"test": target}}}))

    def write(self, name: str, text: str) -> None:
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(text)

    def dbt(self, *arguments: str, status: int = 0) -> str:
        env = {"PATH": os.environ["PATH"], "HOME": str(self.folder), "DO_NOT_TRACK": "1"}
        command = [self._program, "--no-use-colors", *arguments]
        result = subprocess.run(command, cwd=self.folder, env=env, capture_output=True, text=True)
        assert result.returncode == status and "Deprecat" not in result.stdout, result.stdout + result.stderr
        return result.stdout
