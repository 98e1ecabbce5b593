"""The stateful test, with MySQL in place of MariaDB, and with Parquet files and Delta tables on Azurite."""

from dataclasses import replace
from urllib.parse import unquote

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from ratchet import DeltaLake, Files
from ratchet.testing import Endpoint
from tests.ledger.destinations.direct import FilesHome
from tests.operations.machine import run_sequence
from tests.operations.servers import Servers
from tests.operations.specs import DESTINATIONS, DIRECT
from tests.operations.stores import FOREIGN_TABLE, Store

pytestmark = [pytest.mark.all, pytest.mark.timeout(600)]


class AzureStore(Store):
    """A prefix in the container, which is read again only if a blob has changed."""

    container = None

    def __init__(self, site, name):
        super().__init__(site, name)
        self.where, self._listing, self._rows = self.container.where().beside(name), [], []

    def keys(self):
        return self.container.keys(f"{self.where.key}/")

    def rows(self):
        listing = [(blob.name, blob.etag) for blob in self.container.client.list_blobs(f"{self.where.key}/")]
        if listing != self._listing:
            self._listing, self._rows = listing, super().rows()
        return self._rows

    def clear(self):
        self.container.empty(self.where.key)


class AzureFiles(AzureStore):
    def read(self):
        for key in set(FilesHome(self.where).committed()).intersection(self.keys()):
            partition = dict(unquote(part).split("=", 1) for part in key.split("/") if part.startswith("city="))
            rows = pq.read_table(pa.BufferReader(self.container.ask("GET", key).content)).to_pylist()
            yield from (row | partition for row in rows)

    def delete(self, txids):
        for key in set(FilesHome(self.where).committed()).intersection(self.keys()):
            if any(f"/ratchet_txid={txid}/" in key for txid in txids):
                self.container.ask("DELETE", key)

    def vacuum(self):
        home = FilesHome(self.where)
        for key in home.data_files().difference(home.committed()):
            home.delete(key)


class AzureDeltaLake(AzureStore):
    def read(self):
        exists = any("/_delta_log/" in key for key in self.keys())
        return self.where.delta().to_pyarrow_table().to_pylist() if exists else ()

    def delete(self, txids):
        self.where.delta().delete(f"_txid in ({', '.join(map(str, txids))})")

    def create_foreign(self):
        self.where.write(FOREIGN_TABLE)

    def compact(self):
        self.where.delta().optimize.compact()
        self.where.delta().create_checkpoint()

    def vacuum(self):
        self.where.delta().vacuum(retention_hours=0, enforce_retention_duration=False, dry_run=False, full=True)


ON_AZURE = {
    "Parquet files": (AzureFiles, lambda store: Files(store.where.name, store="lakes", partition_by="city")),
    "DeltaLake": (
        AzureDeltaLake,
        lambda store: DeltaLake(store.where.name, store="lakes", partition_by="city", upkeep=True),
    ),
}


@pytest.mark.parametrize(
    ("seed", "sink", "destination"),
    [
        (1, "Append", "SqlTable"),
        (2, "Upsert", "SqlTable"),
        (3, "Append", "Parquet files"),
        (4, DIRECT, "Parquet files"),
        (5, "Upsert", "DeltaLake"),
        (6, DIRECT, "DeltaLake"),
    ],
)
def test_sequence_matches_the_oracle(postgres, mysql, bucket, tmp_path, monkeypatch, seed, sink, destination):
    monkeypatch.setattr(AzureStore, "container", bucket)
    for name, (store, declare) in ON_AZURE.items():
        monkeypatch.setitem(DESTINATIONS, name, replace(DESTINATIONS[name], store=store, declare=declare))
    endpoints = {"lakes": Endpoint("", extra={"connection_string": bucket.connection_string})}
    servers = Servers(tmp_path, postgres.ledger_url, mysql.port, endpoints=endpoints)
    result = run_sequence(servers, 30, seed, (sink, destination))
    assert not result.failure, str(result)
    assert any(destination in label and count for label, count in result.compared.items())
