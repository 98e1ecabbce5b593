"""Refuses a Spark Connect address to which credentials would travel unencrypted."""

from __future__ import annotations

import os
from ipaddress import ip_address
from urllib.parse import unquote, urlsplit

from ratchet.errors import SettingsError

PLAINTEXT = "plaintext"
"""The parameter that allows a remote server without TLS. It is not sent to the server."""


def checked_address(url: str, where: str, remedy: str) -> str:
    """Return an `sc://` address without its `plaintext` parameter.

    Raises:
        SettingsError: The server is on another machine, and the address has neither TLS nor `plaintext=true`.
    """
    server, *pairs = url.split(";")
    parameters = {name: unquote(value).lower() for name, _, value in (pair.partition("=") for pair in pairs)}
    # Spark's client uses TLS whenever it has a token.
    has_token = "token" in parameters or "SPARK_CONNECT_AUTHENTICATE_TOKEN" in os.environ
    if not (has_token or "true" in (parameters.get("use_ssl"), parameters.get(PLAINTEXT)) or _is_loopback(server)):
        raise SettingsError(
            f"{where}: traffic to Spark Connect would not be encrypted, and includes the records and the ledger and "
            f"Kafka credentials. {remedy}"
        )
    if PLAINTEXT not in parameters:
        return url
    others = [pair for pair in pairs if pair and pair.partition("=")[0] != PLAINTEXT]
    return ";".join([server, *others]) if others else server.removesuffix("/")


def _is_loopback(server: str) -> bool:
    try:
        host = urlsplit(server).hostname or ""
        return host == "localhost" or ip_address(host).is_loopback
    except ValueError:
        return False
