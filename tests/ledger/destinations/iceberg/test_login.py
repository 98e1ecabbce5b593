"""Logging in to a REST catalog has a timeout."""

import json
import socket
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest

from ratchet import Iceberg
from ratchet.destinations.iceberg import catalog as iceberg_catalog
from ratchet.destinations.port import Owner
from ratchet.errors import DestinationUnreachable

pytestmark = pytest.mark.parametrize("login", ["credential", "oauth2"])


def connect(port: int, login: str):
    uri = f"http://127.0.0.1:{port}"
    client = {"client_id": "ann", "client_secret": "word", "token_url": uri, "scope": "catalog"}
    properties = {
        "credential": {"credential": "ann:word", "oauth2-server-uri": uri},
        "oauth2": {"auth": {"type": "oauth2", "oauth2": client}},
    }[login]
    destination = Iceberg("sales.orders", catalog="lakehouse")
    return destination.open(Owner("line", "rows", ()), json.dumps({"type": "rest", "uri": uri, **properties}))


def test_a_silent_token_endpoint_is_an_outage(monkeypatch, login):
    monkeypatch.setattr(iceberg_catalog, "_SECONDS", (0.2, 0.2))
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        pytest.raises(DestinationUnreachable, match="timed out"),
        connect(silent.getsockname()[1], login),
    ):
        pass


def test_the_catalog_gets_the_token_of_the_login(login):
    logins, tokens = [], []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            logins.append((self.headers["Authorization"], self.rfile.read(int(self.headers["Content-Length"]))))
            self.reply({"access_token": "granted", "token_type": "bearer", "expires_in": 3600})

        def do_GET(self):
            tokens.append(self.headers["Authorization"])
            self.reply({"defaults": {}, "overrides": {}})

        def reply(self, body):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            with connect(server.server_port, login):
                assert tokens == ["Bearer granted"]
        finally:
            server.shutdown()
    if login == "oauth2":
        assert logins == [("Basic YW5uOndvcmQ=", b"grant_type=client_credentials&scope=catalog")]
