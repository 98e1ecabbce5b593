"""Azurite, Microsoft's emulator of Azure Storage, and access to it through the Azure SDK."""

from __future__ import annotations

import json
import logging
import re
import shutil
import signal
import subprocess
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from uuid import uuid4

import pytest

from ratchet.destinations.connections import ConnectionFields
from ratchet.destinations.storage.azure import options_of
from ratchet.dev.stack import CHECKOUT
from ratchet.dev.stack.ports import HOST, Ports
from ratchet.dev.stack.server import Server, end
from tests.ledger.destinations.lakes import Where
from tests.until import until

VERSION = "3.37.0"
ACCOUNT, KEY = "ledgers", b64encode(b"canary of the account key").decode()


@contextmanager
def running(home: Path) -> Iterator[str]:
    """Start an emulator that keeps its blobs in memory, and yield the account's URL."""
    home.mkdir(parents=True)
    port, log = Ports(home / "ports.json", print).get("azurite"), home / "log"
    command = [str(_program()), "--blobHost", HOST, "--blobPort", str(port), "--inMemoryPersistence", "--silent"]
    command += ["--disableTelemetry", "--skipApiVersionCheck"]

    def is_ready() -> bool:
        assert not server.ended, server.last_lines()
        return "successfully listens" in log.read_text()

    server = Server("azurite", command, log, is_ready, env={"AZURITE_ACCOUNTS": f"{ACCOUNT}:{KEY}"})
    server.start()
    try:
        until("Azurite listens", is_ready, 120)
        yield f"http://{HOST}:{port}/{ACCOUNT}"
    finally:
        end(server.family(), signal.SIGKILL, patience=0)


def _program() -> Path:
    prefix = (CHECKOUT / ".jars" / f"azurite-{VERSION}").resolve()
    program = prefix / "node_modules" / ".bin" / "azurite-blob"
    if not program.exists():
        npm = shutil.which("npm") or pytest.fail("Install Node.js and npm, which downloads Azurite.")
        options = "--ignore-scripts", "--no-audit", "--no-fund"
        subprocess.run([npm, "install", "--prefix", prefix, *options, f"azurite@{VERSION}"], check=True)
    return program


class Container:
    """A new container, with the interface of the tests' S3 bucket."""

    def __init__(self, endpoint: str):
        from azure.storage.blob import ContainerClient

        logging.getLogger("azure").setLevel(logging.WARNING)
        self.endpoint, self.name = endpoint, f"lake-{uuid4().hex[:12]}"
        self.url = f"abfss://{self.name}@{ACCOUNT}.dfs.core.windows.net"
        self.connection_string = f"AccountName={ACCOUNT};AccountKey={KEY};BlobEndpoint={endpoint};"
        self.client = ContainerClient.from_connection_string(self.connection_string, self.name)
        self.client.create_container()

    def where(self, secret: str = KEY, endpoint: str | None = None) -> Where:
        options = options_of(ConnectionFields("connection 'lakes'", endpoint or self.endpoint, ACCOUNT, secret))
        return Where(f"{self.url}/lake/rows", options | {"azure_allow_http": "true"}, self)

    def sas(self, permission: str = "racwdl", hours: int = 1) -> str:
        from azure.storage.blob import generate_container_sas

        expiry = datetime.now(UTC) + timedelta(hours=hours)
        return generate_container_sas(ACCOUNT, self.name, KEY, permission=permission, expiry=expiry)

    def ask(self, method: str, key: str, data: bytes = b""):
        if method == "PUT":
            return self.client.upload_blob(key, data, overwrite=True)
        if method == "DELETE":
            return self.client.delete_blob(key)
        content = self.client.download_blob(key).readall()
        return SimpleNamespace(content=content, json=lambda: json.loads(content))

    def keys(self, below: str = "") -> list[str]:
        return sorted(self.client.list_blob_names(name_starts_with=below))

    def copy(self, prefix: str, other: str) -> None:
        for key in self.keys(f"{prefix}/"):
            self.ask("PUT", other + key.removeprefix(prefix), self.ask("GET", key).content)

    def empty(self, prefix: str) -> None:
        for key in self.keys(f"{prefix}/"):
            self.ask("DELETE", key)

    def download(self, prefix: str, directory: Path) -> None:
        for key in self.keys(f"{prefix}/"):
            path = directory / key.removeprefix(f"{prefix}/")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(self.ask("GET", key).content)


def signature_part(token: str) -> str:
    """Return a part of a SAS token's signature that is the same in every encoding."""
    return max(re.split(r"%..|[/+=]", token.partition("sig=")[2]), key=len)
