"""An empty store that accepts every write, even a conditional one. It also grants OAuth tokens."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from ratchet.dev.stack.ports import HOST

TOKEN, CLIENT_SECRET = "canary-of-the-access-token", "canary-of-the-client"


class _Handler(BaseHTTPRequestHandler):
    def respond(self):
        content = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if "/token" in self.path:
            self.server.grants.append(f"{self.path} {content.decode()}")
            status, body = 200, json.dumps({"access_token": TOKEN, "expires_in": 3600, "expires_on": "4000000000"})
        else:
            self.server.logins.add(self.headers.get("Authorization"))
            is_listing = "list" in self.path.partition("?")[2]
            status = 200 if is_listing or self.command in ("PUT", "DELETE") else 404
            body = "<Results><Blobs/></Results>" if is_listing else ""
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"1"')
        self.end_headers()
        self.wfile.write(body.encode())

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = respond

    def log_message(self, *_):
        pass


class MockStore(ThreadingHTTPServer):
    def __init__(self):
        super().__init__((HOST, 0), _Handler)
        self.url, self.grants, self.logins = f"http://{HOST}:{self.server_port}", [], set()

    def service_principal(self) -> dict:
        """Return the fields of a wasb connection."""
        extra = {"tenant_id": "tenant", "client_secret_auth_config": {"authority": self.url}}
        return {"host": self.url, "login": "client", "password": CLIENT_SECRET, "extra": extra}

    def service_account(self) -> dict:
        """Return the fields of a google_cloud_platform connection. Clients sign their own tokens with its key."""
        pem = rsa.generate_private_key(65537, 2048).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        key = {"client_email": "writer@example.com", "private_key_id": "1", "private_key": pem.decode()}
        return {"host": self.url, "extra": {"keyfile_dict": key | {"gcs_base_url": self.url}}}


@contextmanager
def serving() -> Iterator[MockStore]:
    with MockStore() as server:
        Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
