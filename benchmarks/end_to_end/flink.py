"""Compiles FlinkJob.java and runs it in a JVM that stays warm between runs."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from urllib.parse import urlencode

import psycopg
from psycopg import sql
from psycopg.conninfo import conninfo_to_dict

from benchmarks.end_to_end.cpu import CpuMeter
from benchmarks.table import make
from ratchet.dev.stack import CHECKOUT, CORES, Stack, jars, prerequisites
from ratchet.dev.stack.machine import LASTING
from ratchet.dev.stack.server import Server, die_with_parent
from ratchet.errors import StackError

TABLE = "bench_flink"
_PAYMENT = "id bigint, account text, amount float8, score int, kind text"
_COLUMNS = {
    "append": _PAYMENT,
    "upsert": f"{_PAYMENT}, primary key (id)",
    "accumulate": "account text primary key, score_sum bigint, n bigint",
}
_SOURCE = Path(__file__).with_name("FlinkJob.java")
_APPLICATION = "bench-flink"
_JAVA_OPTIONS = (
    "-Xms2g",
    "-Xmx3g",
    *LASTING,
    *(f"--add-opens=java.base/java.{package}=ALL-UNNAMED" for package in ("lang", "util", "util.concurrent")),
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
)


class JobFailed(Exception):
    """A Flink job failed, and the JVM can run another."""


def build(folder: Path) -> None:
    """Download Flink if necessary, and compile the job into `folder`."""
    javac = prerequisites.java().with_name("javac")
    if not javac.exists():
        raise StackError(
            f"Flink's job needs a JDK, and {javac} is missing. "
            "Install one (Debian: apt-get install openjdk-17-jdk-headless), or leave flink out of CONTESTANTS."
        )
    jars.fetch(CHECKOUT, ["flink"])
    shutil.rmtree(folder, ignore_errors=True)
    subprocess.run([javac, "-proc:none", "-cp", _classpath(), "-d", folder, _SOURCE], check=True)


def allow_prepared_transactions(server: Server) -> None:
    """Enable PostgreSQL's two-phase commit, which the XA sink needs. Pass this function as a Stack's `alter`."""
    if server.name == "postgres":
        server.command += ["-c", "max_prepared_transactions=100"]


def roll_back_leftovers(url: str) -> None:
    """Release the locks of a failed job by closing its sessions and rolling back its prepared transactions."""
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute(
            "select pg_terminate_backend(pid, 10000) from pg_stat_activity where application_name = %s", [_APPLICATION]
        )
        for (gid,) in conn.execute("select gid from pg_prepared_xacts where database = current_database()").fetchall():
            conn.execute(sql.SQL("rollback prepared {}").format(gid))


class Flink:
    """A context manager for the JVM. `folder` holds the job compiled by `build`."""

    def __init__(self, stack: Stack, folder: Path):
        self._stack, self._folder, self._log = stack, folder, stack.home / "flink.log"

    def __enter__(self) -> Flink:
        database = conninfo_to_dict(self._stack.ledger_url)
        login = urlencode({"user": database["user"], "password": database["password"], "ApplicationName": _APPLICATION})
        url = f"jdbc:postgresql://{database['host']}:{database['port']}/{database['dbname']}?{login}"
        command = [prerequisites.java(), *_JAVA_OPTIONS, f"-Djava.io.tmpdir={self._folder}"]
        command += ["-cp", f"{self._folder}{os.pathsep}{_classpath()}", _SOURCE.stem]
        command += [self._stack.kafka["bootstrap.servers"], str(CORES), self._folder]
        with self._log.open("w") as log:
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                env=os.environ | {"JDBC_URL": url},
                preexec_fn=die_with_parent,
            )
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.communicate()

    def run(self, workload: str, topic: str, keep_table: bool = False) -> tuple[float, dict[str, float]]:
        """Load the topic into TABLE. Returns the seconds and CPU seconds from the first record to the job's end.

        Raises:
            JobFailed: The job failed.
        """
        roll_back_leftovers(self._stack.ledger_url)
        if not keep_table:
            make(self._stack.ledger_url, {TABLE: _COLUMNS[workload]})
        print(workload, topic, TABLE, file=self._process.stdin, flush=True)
        self._await("STARTED")
        with CpuMeter(self._stack.pids() | {"flink": self._process.pid}) as cpu:
            seconds = float(self._await("DONE"))
        return seconds, cpu.seconds

    def _await(self, keyword: str) -> str:
        """Return the rest of the next output line that starts with `keyword`."""
        for line in self._process.stdout or ():
            if line.startswith(keyword):
                return line.removeprefix(keyword)
            if line.startswith("FAILED"):
                raise JobFailed(f"The Flink job failed. See {self._log}.")
        raise RuntimeError(f"Flink's JVM exited. See {self._log}.")


def _classpath() -> str:
    return os.pathsep.join(map(str, prerequisites.jars(CHECKOUT, "flink")))
