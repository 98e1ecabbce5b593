"""A gateway that checks IAM tokens as RDS does, and then connects the client to a real PostgreSQL."""

import select
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Thread
from urllib.parse import parse_qsl, quote, urlencode

import psycopg

from .cloud import REGION, Cloud, signature

USER = "iam_user"


class Rds(ThreadingTCPServer):
    daemon_threads, request_queue_size = True, 64

    def __init__(self, cloud: Cloud, upstream: int):
        super().__init__(("127.0.0.1", 0), _Session)
        self.cloud, self.upstream, self.port = cloud, upstream, self.server_address[1]
        self.logins: list[tuple[str, dict[str, str]]] = []
        """The application name and the token's fields of each accepted login."""

    def connection(self, database: str, **extra) -> dict:
        server = {"host": "127.0.0.1", "port": self.port, "login": USER, "schema": database}
        return {"conn_type": "postgres", **server, "extra": {"iam": True, "aws_conn_id": "role", **extra}}

    def accepts(self, startup: dict[str, str], token: str) -> bool:
        fields = dict(parse_qsl(token.partition("/?")[2]))
        key, _, scope = fields.get("X-Amz-Credential", "").partition("/")
        session = self.cloud.session(key, fields.get("X-Amz-Security-Token"))
        if not session or fields["DBUser"] != startup["user"] or f"/{REGION}/rds-db/" not in scope:
            return False
        query = urlencode(sorted(item for item in fields.items() if item[0] != "X-Amz-Signature"), quote_via=quote)
        request = ["GET", "/", query, f"host:127.0.0.1:{self.port}", "", "host", sha256().hexdigest()]
        if fields["X-Amz-Signature"] != signature(session.secret_access_key, scope, fields["X-Amz-Date"], request):
            return False
        self.logins.append((startup.get("application_name", ""), fields))
        return True


class _Session(BaseRequestHandler):
    def handle(self):
        client = self.request
        # Requests for encryption have no parameters.
        while len(startup := self._read()) == 8:
            client.sendall(b"N")
        words = startup[8:-2].decode().split("\0")
        client.sendall(struct.pack("!cii", b"R", 8, 3))
        if client.recv(1) != b"p":
            return
        if not self.server.accepts(dict(zip(words[::2], words[1::2], strict=True)), self._read()[4:-1].decode()):
            error = b"SFATAL\0C28000\0MPAM authentication failed\0\0"
            client.sendall(struct.pack("!ci", b"E", len(error) + 4) + error)
            return
        with socket.create_connection(("127.0.0.1", self.server.upstream)) as server, suppress(ConnectionError):
            server.sendall(startup)
            peers = {client: server, server: client}
            while data := (ready := select.select(peers, [], [])[0][0]).recv(1 << 16):
                peers[ready].sendall(data)

    def _read(self) -> bytes:
        length = self.request.recv(4, socket.MSG_WAITALL)
        return length + self.request.recv(int.from_bytes(length) - 4, socket.MSG_WAITALL)


@contextmanager
def rds_before(cloud: Cloud, url: str) -> Iterator[Rds]:
    """Add a role that PostgreSQL leaves to the gateway to authenticate. The server must be the test's own."""
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute(f"create role {USER} login in role ratchet_owner")
        rules, port = Path(conn.execute("show hba_file").fetchone()[0]), conn.info.port
        rules.write_text(f"host all {USER} 127.0.0.1/32 trust\n{rules.read_text()}")
        conn.execute("select pg_reload_conf()")
    with Rds(cloud, port) as rds:
        Thread(target=rds.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield rds
        finally:
            rds.shutdown()
