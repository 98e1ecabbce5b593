"""Spark's workers present the catalog's login to its S3 request signer."""

import json
import pickle
from email.message import Message
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from types import SimpleNamespace

import pytest
from pyiceberg.io.fsspec import S3V4RestSigner
from pyiceberg.partitioning import UNPARTITIONED_PARTITION_SPEC
from pyiceberg.schema import Schema
from pyiceberg.table.metadata import new_table_metadata
from pyiceberg.table.sorting import UNSORTED_SORT_ORDER
from pyiceberg.types import LongType, NestedField

from ratchet import Append, Iceberg
from ratchet.destinations.port import Owner


class SigningCatalog(BaseHTTPRequestHandler):
    """Serves one table and tokens, and signs a request with the login that it was given."""

    def do_GET(self):
        self.reply(self.server.table if "/tables/" in self.path else {"defaults": {}, "overrides": {}})

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path.endswith("/sign"):
            self.reply(
                {"uri": json.loads(body)["uri"], "headers": {"Signed-For": [f"{self.headers['Authorization']}"]}}
            )
        else:
            self.reply({"access_token": "granted", "token_type": "bearer", "expires_in": 3600})

    def reply(self, body):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


@pytest.fixture
def catalog(tmp_path):
    schema = Schema(NestedField(1, "a", LongType()))
    metadata = new_table_metadata(schema, UNPARTITIONED_PARTITION_SPEC, UNSORTED_SORT_ORDER, tmp_path.as_uri())
    with HTTPServer(("127.0.0.1", 0), SigningCatalog) as server:
        server.table = {"metadata-location": tmp_path.as_uri(), "metadata": json.loads(metadata.model_dump_json())}
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def sent_to_workers(catalog: HTTPServer, login: str) -> bytes:
    uri = f"http://127.0.0.1:{catalog.server_port}"
    client = {"client_id": "ann", "client_secret": "sesame", "token_url": uri}
    properties = {
        "credential": {"credential": "ann:sesame", "oauth2-server-uri": uri},
        "oauth2": {"auth": {"type": "oauth2", "oauth2": client}},
        "basic": {"auth": {"type": "basic", "basic": {"username": "ann", "password": "sesame"}}},
        "token": {"token": "sesame"},
    }[login]
    owner = Owner("line", "rows", Append("rows", columns="a bigint").fields, added=(), direct=True)
    connection = json.dumps({"type": "rest", "uri": uri, **properties})
    with Iceberg("sales.orders", catalog="lakehouse").open(owner, connection) as publisher:
        return pickle.dumps(publisher.staging())


HEADERS = {
    "credential": "Bearer granted",
    "oauth2": "Bearer granted",
    "basic": "Basic YW5uOnNlc2FtZQ==",
    "token": "Bearer sesame",
}


@pytest.mark.parametrize("login", HEADERS)
def test_a_worker_logs_in_to_the_signer(catalog, login):
    catalog.table["config"] = {"s3.signer": "S3V4RestSigner"}
    staging = pickle.loads(sent_to_workers(catalog, login))
    request = SimpleNamespace(method="PUT", url="/lake/file", headers=Message(), context={"client_region": "local"})
    S3V4RestSigner(staging.volume.io.properties)(request)
    assert request.headers["Signed-For"] == HEADERS[login]


@pytest.mark.parametrize("login", HEADERS)
def test_workers_get_no_login_without_a_signer(catalog, login):
    assert b"sesame" not in sent_to_workers(catalog, login)
