"""A server that a spec names by the id of a connection, besides Kafka, Spark and the ledger."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, cast

from ratchet.errors import SettingsError

CONNECTIONS = "RATCHET_CONNECTIONS"
"""Names the variable that has the endpoints as JSON, where no Airflow is asked for its connections."""


@dataclass(frozen=True)
class Endpoint:
    """How a server is reached: its URL, a login, and what else the connection's extra says. Its repr shows the URL."""

    url: str
    login: str | None = field(default=None, repr=False)
    password: str | None = field(default=None, repr=False)
    extra: Mapping[str, Any] = field(default_factory=dict[str, Any], repr=False)
    port: int | None = field(default=None, repr=False)
    """Like `schema`, this is used only by destinations whose connection has the field in Airflow."""
    schema: str | None = field(default=None, repr=False)


def endpoints_of(where: str, said: object) -> dict[str, Endpoint]:
    """{connection: its endpoint} of a JSON object `{"orders_registry": {"url": …, "login": …, "password": …, "extra":
    {…}}}`, in which only `url` must be there.

    SettingsError, which shows nothing but names, for anything else.
    """
    if not isinstance(said, dict):
        raise SettingsError(f'{where}: connections must be a JSON object, such as {{"orders_registry": {{"url": …}}}}')
    named = cast("dict[str, object]", said)
    return {name: _endpoint(f"{where}: connection {name!r}", fields) for name, fields in named.items()}


def _endpoint(where: str, said: object) -> Endpoint:
    fields = cast("dict[str, Any]", said) if isinstance(said, dict) else {}
    url, login, password, port, schema = (fields.get(part) for part in ("url", "login", "password", "port", "schema"))
    extra = fields.get("extra", {})
    if (
        not isinstance(url, str)
        or not isinstance(login, str | None)
        or not isinstance(password, str | None)
        or not isinstance(extra, dict)
        or not isinstance(port, int | None)
        or not isinstance(schema, str | None)
        or fields.keys() - {"url", "login", "password", "extra", "port", "schema"}
    ):
        raise SettingsError(
            f"{where} must be an object with the string url and, optionally, the strings login, password and schema, "
            "the number port and the object extra, "
            'such as {"url": "https://HOST:8081", "login": "…", "password": "…"}'
        )
    return Endpoint(url, login, password, cast("dict[str, Any]", extra), port, schema)
