"""The Apache Iceberg destination."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager

from ratchet.checks.rule import Rule
from ratchet.destinations.dataset import Dataset
from ratchet.destinations.iceberg.config import IcebergConfig
from ratchet.destinations.port import NONE, Outside, Owner, Registries
from ratchet.destinations.storage.s3 import VERSIONING_ADVICE
from ratchet.extras import require


class Iceberg(IcebergConfig, frozen=True):
    """An Apache Iceberg table that receives every row of its sink, with one snapshot per commit."""

    def dataset(self, by: str) -> Dataset:
        """Ask the catalog for the table's location, by which readers identify it."""
        require("iceberg", f"Destination {self.address}")
        from ratchet.destinations.iceberg.catalog import opened

        with opened(self.catalog, by, self.address) as catalog:
            return Dataset.of_place(catalog.load_table(self.name).location())

    def limits(self, owner: Owner) -> Sequence[Rule]:
        from ratchet.destinations.iceberg.limits import declared_rules

        return declared_rules(self)

    @contextmanager
    def open(self, owner: Owner, by: str, registries: Registries = NONE) -> Generator[Outside]:
        require("iceberg", f"Destination {self.address}")
        from ratchet.destinations.iceberg.client import IcebergClient
        from ratchet.destinations.iceberg.publisher import IcebergPublisher

        with (IcebergPublisher if owner.direct else IcebergClient).connected(self, owner, by) as client:
            yield client

    def erasure_advice(self, *, keyed: bool) -> str:
        return (
            "Then run rewrite_data_files, expire_snapshots and remove_orphan_files on the table; after a direct "
            f"deletion, first wait until ratchet has delivered new rows. {VERSIONING_ADVICE}"
        )
