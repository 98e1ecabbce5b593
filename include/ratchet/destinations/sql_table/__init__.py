"""The destination for a table in a database other than PostgreSQL."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import closing, contextmanager

from ratchet.checks.rule import Rule
from ratchet.destinations.dataset import Dataset
from ratchet.destinations.port import NONE, Outside, Owner, Registries
from ratchet.destinations.sql_table.config import Server, SqlTableConfig
from ratchet.extras import require


class SqlTable(SqlTableConfig, frozen=True):
    """A table in MySQL or MariaDB that receives every row of its sink. Other databases are refused.

    Its name is `table`, in the connection's database, or `database.table`.
    """

    def dataset(self, by: str) -> Dataset:
        server = Server.from_json(by)
        return Dataset(f"mysql://{server.host}:{server.port}", ".".join(self.place(server)))

    def limits(self, owner: Owner) -> Sequence[Rule]:
        from ratchet.destinations.sql_table.limits import rules_of

        return rules_of(owner)

    def read_limits(self, owner: Owner, by: str) -> Sequence[Rule]:
        require("mariadb", f"Destination {self.address}")
        from ratchet.destinations.sql_table.client import SqlTableClient
        from ratchet.destinations.sql_table.limits import rules_of

        with closing(SqlTableClient(self, owner, Server.from_json(by))) as client:
            return rules_of(owner, client.packet_bytes(), client.page_bytes(), client.flavor())

    @contextmanager
    def open(self, owner: Owner, by: str, registries: Registries = NONE) -> Generator[Outside]:
        require("mariadb", f"Destination {self.address}")
        from ratchet.destinations.sql_table.client import SqlTableClient

        with closing(SqlTableClient(self, owner, Server.from_json(by))) as client:
            yield client

    def erasure_advice(self, *, keyed: bool) -> str:
        return "Then run OPTIMIZE TABLE there, and let its binary logs and backups expire."
