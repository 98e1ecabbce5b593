"""A MySQL server from conda-forge, with the interface and the account of the tests' MariaDB."""

import signal
import subprocess
from pathlib import Path
from typing import Self

from ratchet.dev.stack.ports import HOST, Ports
from ratchet.dev.stack.server import Server, end
from tests.mariadb import PASSWORD
from tests.platforms.programs import conda_program
from tests.until import until

VERSION = "9.6"


class MySQL:
    """A context manager. `data` has the certificates that the server generates."""

    is_mysql = True

    def __init__(self, home: Path):
        home.mkdir(parents=True)
        self.data, self.port = home / "data", Ports(home / "ports.json", print).get("mysql")
        self._client = conda_program(f"mysql-client={VERSION}", "mysql")
        program = str(conda_program(f"mysql-server={VERSION}", "mysqld"))
        self._command = [program, "--no-defaults", "--user=root", f"--datadir={self.data}", "--skip-log-bin"]
        network = [f"--bind-address={HOST}", f"--port={self.port}", "--socket=mysql.sock", "--mysqlx=0"]
        self._server = Server("mysql", [*self._command, *network], home / "log", self._answers)

    def __enter__(self) -> Self:
        subprocess.run([*self._command, "--initialize-insecure"], check=True, capture_output=True)
        self._server.start()
        until("MySQL answers", self._answers, 120)
        self.run(f"create user debezium identified by '{PASSWORD}'; grant all on *.* to debezium")
        return self

    def __exit__(self, *_: object) -> None:
        end(self._server.family(), signal.SIGKILL, patience=0)

    def run(self, statements: str) -> list[list[str]]:
        """Run statements with MySQL's own client, and return the rows as text."""
        options = ["--no-defaults", "--socket=mysql.sock", "--user=root", "--default-character-set=utf8mb4", "-BN"]
        output = subprocess.check_output([self._client, *options], input=statements, text=True, cwd=self.data)
        return [line.split("\t") for line in output.splitlines()]

    def _answers(self) -> bool:
        assert not self._server.ended, self._server.last_lines(40)
        return "ready for connections" in (self.data.parent / "log").read_text()
