"""How a destination reads its connection, whether that comes from Airflow or from RATCHET_CONNECTIONS."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

GENERIC = "generic"
"""The type that `airflow connections add` stores in place of one whose provider is not installed."""


@dataclass(frozen=True, kw_only=True)
class ConnectionType:
    """An Airflow connection type, with the text for errors about a missing or unsuitable connection."""

    name: str
    """Airflow's `conn_type`."""
    role: str = "destination"
    """Completes "which the spec names as its …"."""
    subject: str = "the destination"
    """Completes "… needs NAME"."""
    airflow_example: str = "--conn-host HOST --conn-login USER --conn-password …"
    """The arguments of `airflow connections add` after the type."""
    json_example: str = '{"url": "HOST", "login": "USER", "password": "…"}'
    """An entry of RATCHET_CONNECTIONS."""
    instead_of_host: str | None = None
    """If set, an Airflow connection that has a host is rejected with this advice."""
    any_type: bool = False
    """Whether connections of other types are accepted too."""


@dataclass(frozen=True, repr=False)
class ConnectionFields:
    """The fields of a connection. The repr omits them, because any of them may contain a secret."""

    label: str
    """The prefix for errors, which names the connection."""
    host: str
    """The host in Airflow, or the `url` in RATCHET_CONNECTIONS. It may be empty."""
    login: str | None = None
    password: str | None = None
    extra: Mapping[str, Any] = field(default_factory=dict[str, Any])
    port: int | None = None
    schema: str | None = None
    kind: str | None = None
    """Airflow's `conn_type`, where that is known."""


class Connections(Protocol):
    """The connections available to a pipeline. Methods raise SettingsError for a missing or invalid one."""

    def get(self, connection: str, expected: ConnectionType) -> ConnectionFields:
        """Return the fields of the connection with this ID."""
        ...

    def postgres_url(self, connection: str) -> str:
        """Return a libpq URL, built in the same way as the ledger's."""
        ...

    def kafka_properties(self, connection: str | None) -> Mapping[str, str]:
        """Return Kafka client properties. None selects the pipeline's own connection."""
        ...
