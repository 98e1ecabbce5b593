"""The logins that obstore, delta-rs and pyiceberg really send, and the errors that they raise."""

import json
import socket
import traceback

import jwt
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake.fs import DeltaStorageHandler

from ratchet import Append, DeltaLake, Files, Iceberg
from ratchet.destinations.connections import ConnectionFields
from ratchet.destinations.delta_lake import storage
from ratchet.destinations.port import Mark, Owner
from ratchet.destinations.storage import azure, gcs
from ratchet.dev.stack.ports import HOST
from ratchet.errors import DestinationRefused, DestinationUnreachable, RatchetError
from ratchet.spark.servers import Servers
from ratchet.spec.columns import parse_columns
from ratchet.testing import Endpoint
from tests.participants.test_verify_contents import ID, compared, damaged, orders, spec_of

from .azurite import ACCOUNT, signature_part
from .mock_store import CLIENT_SECRET, TOKEN

pytestmark = pytest.mark.all
kinds = pytest.mark.parametrize("kind", [Files, DeltaLake])
OWNER = Owner("shop", "rows", parse_columns("a int"))


def start(destination, by):
    with destination.open(OWNER, by) as client:
        client.presence()
        client.start(Mark(0, 1))


def assert_hidden(token, error):
    assert signature_part(token) not in "".join(traceback.format_exception(error))


@kinds
def test_gcs_must_pass_the_probe(mock_store, kind):
    options = gcs.options_of(ConnectionFields("c", **mock_store.service_account()))
    with pytest.raises(DestinationRefused, match="ignores x-goog-if-generation-match"):
        start(kind("gs://my_lake/rows", store="c"), json.dumps(options))
    claims = [jwt.decode(login.split()[1], options={"verify_signature": False}) for login in mock_store.logins]
    assert {each["sub"] for each in claims} == {"writer@example.com"}


@kinds
@pytest.mark.parametrize("login", ["principal", "managed", "workload"])
def test_entra_logins(mock_store, monkeypatch, tmp_path, kind, login):
    fields = {"host": mock_store.url, "extra": {"managed_identity_client_id": "client"}}
    (tmp_path / "token").write_text("federated")
    monkeypatch.delenv("IDENTITY_ENDPOINT", raising=False)
    monkeypatch.setenv("AZURE_CLIENT_ID", "another")
    if login != "managed":
        monkeypatch.setenv("AZURE_FEDERATED_TOKEN_FILE", str(tmp_path / "token"))
        fields["extra"]["workload_identity_tenant_id"] = "tenant"
    if login == "principal":
        monkeypatch.setenv("AZURE_STORAGE_TOKEN", "another")
        fields = mock_store.service_principal()
    local = {"azure_msi_endpoint": f"{mock_store.url}/managed/token", "azure_authority_host": mock_store.url}
    by = json.dumps(local | azure.options_of(ConnectionFields("c", **fields)))
    with pytest.raises(DestinationRefused, match="ignores If-None-Match"):
        start(kind("abfss://lake@books.dfs.core.usgovcloudapi.net/rows", store="c"), by)
    proof = {"principal": CLIENT_SECRET, "managed": "/managed/", "workload": "client_assertion=federated"}[login]
    assert mock_store.logins == {f"Bearer {TOKEN}"}
    assert all(proof in grant and "client_id=client" in grant for grant in mock_store.grants)


@kinds
@pytest.mark.parametrize(("permission", "hours"), [("rl", 1), ("rwdl", -1)], ids=["read-only", "expired"])
def test_a_rejected_token_is_hidden(bucket, kind, permission, hours):
    where = bucket.where(token := bucket.sas(permission, hours))
    with pytest.raises(DestinationRefused, match="403 Forbidden") as refusal:
        start(kind(where.name, store="c"), where.by)
    assert_hidden(token, refusal.value)


@kinds
def test_an_outage_hides_the_token(bucket, monkeypatch, kind):
    monkeypatch.setattr("ratchet.destinations.storage.store.RETRIES", 0)
    monkeypatch.setitem(storage._LIMITS, "max_retries", "0")
    with socket.socket() as closed, pytest.raises(DestinationUnreachable) as outage:
        closed.bind((HOST, 0))
        where = bucket.where(token := bucket.sas(), f"http://{HOST}:{closed.getsockname()[1]}/{ACCOUNT}")
        start(kind(where.name, store="c"), where.by)
    assert_hidden(token, outage.value)


def test_a_failed_deletion_hides_the_token(bucket):
    """delta-rs hides the URL of most requests itself, but not that of a deletion, as in its log cleanup."""
    where = bucket.where(token := bucket.sas(hours=-1))
    with where.declared().open(OWNER, where.by) as client:
        with pytest.raises(DestinationRefused) as refusal, client._translating_errors():
            DeltaStorageHandler(client._storage.place, client._storage.options).delete_file("a")
    assert "sig=***" in str(refusal.value.__cause__)
    assert_hidden(token, refusal.value)


def test_iceberg_on_azure(sandbox, bucket, tmp_path):
    def catalog(token, **more):
        properties = {"type": "sql", "uri": f"sqlite:///{tmp_path}/catalog", "warehouse": f"{bucket.url}/warehouse"}
        properties["adls.connection-string"] = f"BlobEndpoint={bucket.endpoint};SharedAccessSignature={token}"
        return {"c": Endpoint("", extra=properties | more)}

    sent, direct, denied = (Iceberg(f"sales.{name}", catalog="c") for name in ("sent", "direct", "denied"))
    spec = spec_of(Append("sent", columns=ID, to=sent), Append("direct", columns=ID, into=direct))
    box = sandbox(spec, deliver=True, endpoints=catalog(bucket.sas()))
    box.commit(orders(1, 2))
    files = [pa.BufferReader(bucket.ask("GET", key).content) for key in bucket.keys() if key.endswith(".parquet")]
    assert [pq.read_table(file)["id"].to_pylist() for file in files] == [[1, 2], [1, 2]]
    assert damaged(compared(box)) == []
    with pytest.raises(RatchetError, match="(?i)authoriz") as refusal:
        start(denied, Servers({}, catalog(token := bucket.sas("rl"))).resolve(denied))
    assert_hidden(token, refusal.value)
