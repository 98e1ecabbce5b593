"""The PostgreSQL destination."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager

from ratchet.checks.rule import Rule
from ratchet.destinations.dataset import Dataset
from ratchet.destinations.port import NONE, Outside, Owner, Registries
from ratchet.destinations.postgres.config import TableConfig
from ratchet.ledger.database.iam import without_flag
from ratchet.spec.quoting import sql_name


class Table(TableConfig, frozen=True):
    """A table in another PostgreSQL database that receives every row of its sink, with the view's columns."""

    def dataset(self, by: str) -> Dataset:
        from psycopg.conninfo import conninfo_to_dict

        parameters = {name: str(value) for name, value in conninfo_to_dict(without_flag(by)).items()}
        host, port = (
            parameters.get(name, other).split(",")[0] for name, other in (("host", "localhost"), ("port", "5432"))
        )
        return Dataset.of_table(host, port, parameters.get("dbname", parameters.get("user", "postgres")), self.place)

    def limits(self, owner: Owner) -> Sequence[Rule]:
        from ratchet.destinations.postgres.limits import rules_of

        return rules_of(owner, self.place)

    def read_limits(self, owner: Owner, by: str) -> Sequence[Rule]:
        from ratchet.destinations.postgres.client import PostgresClient

        with PostgresClient.connected(self.address, self.place, owner, by) as table:
            return table.rules()

    @contextmanager
    def open(self, owner: Owner, by: str, registries: Registries = NONE) -> Generator[Outside]:
        from ratchet.destinations.postgres.client import PostgresClient

        with PostgresClient.connected(self.address, self.place, owner, by) as client:
            yield client

    def erasure_advice(self, *, keyed: bool) -> str:
        return f"Then run `vacuum {sql_name(*self.place)}` there, and let its WAL archives and backups expire."
