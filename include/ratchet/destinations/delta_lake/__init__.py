"""The Delta Lake destination."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager

from ratchet.checks.rule import Rule
from ratchet.destinations.dataset import Dataset
from ratchet.destinations.delta_lake.config import (
    DeltaLakeConfig,
)
from ratchet.destinations.port import NONE, Outside, Owner, Registries
from ratchet.destinations.storage.locations import is_in_store
from ratchet.destinations.storage.store import ObjectStore, erasure_advice
from ratchet.extras import require


class DeltaLake(DeltaLakeConfig, frozen=True):
    """A Delta Lake table that receives every row of its sink, with one table version per commit.

    Its name is a directory that all Airflow processes see under the same path, or an `s3://`, `abfss://` or `gs://`
    location such as `s3://bucket/orders`.
    """

    def dataset(self, by: str) -> Dataset:
        return Dataset.of_place(self.name)

    def limits(self, owner: Owner) -> Sequence[Rule]:
        from ratchet.destinations.delta_lake.limits import declared_rules

        return declared_rules(self)

    def read_limits(self, owner: Owner, by: str) -> Sequence[Rule] | None:
        require("delta", f"Destination {self.address}")
        from ratchet.destinations.delta_lake.limits import read_rules

        return read_rules(self, owner, ObjectStore.at(self.name, by) if is_in_store(self.name) else None)

    @contextmanager
    def open(self, owner: Owner, by: str, registries: Registries = NONE) -> Generator[Outside]:
        require("delta", f"Destination {self.address}")
        from ratchet.destinations.delta_lake.client import DeltaLakeClient
        from ratchet.destinations.delta_lake.publisher import DeltaLakePublisher

        client = DeltaLakePublisher if owner.direct else DeltaLakeClient
        yield client(self, owner, ObjectStore.at(self.name, by) if is_in_store(self.name) else None)

    def erasure_advice(self, *, keyed: bool) -> str:
        return (
            "Once seven days and the table's retention period have passed, run `ratchet optimize`, or a full vacuum "
            f"if the table is detached, and let its log expire. {erasure_advice(self.name)}"
        )
