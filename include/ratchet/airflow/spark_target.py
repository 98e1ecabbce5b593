"""Turns the fields of a Spark connection into the address at which jobs run."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote


@dataclass(frozen=True)
class SparkTarget:
    """Where a pipeline's jobs run: a Spark Connect server, or a master that jobs are submitted to.

    `url` holds the token of a Connect server, so it is never shown; `extra` is the connection's extra.
    """

    connection: str
    connect: bool
    url: str = field(repr=False)
    extra: dict[str, Any] = field(repr=False, default_factory=dict)

    @property
    def cluster_mode(self) -> bool:
        """Whether the driver runs away from this machine."""
        return not self.connect and self.extra.get("deploy-mode") == "cluster"

    @property
    def in_clear(self) -> str | None:
        """Why others may read what is sent to a Connect server, in a line; None where they cannot."""
        address, _, parameters = self.url.removeprefix("sc://").partition("/;")
        is_near = address.startswith(("localhost:", "127.", "[::1]:"))
        # As Spark's client has it: a token is never sent without TLS.
        is_safe = "use_ssl=true" in parameters.lower() or "token=" in parameters
        if not self.connect or is_near or is_safe:
            return None
        return (
            f"connection {self.connection!r}: traffic to Spark Connect at {address} is not encrypted, and includes "
            "the ledger and Kafka credentials. Put a TLS proxy in front of the server, and set use_ssl in the "
            "connection's extra."
        )


def target_of(connection: str, found: Any, extra: dict[str, Any]) -> SparkTarget:
    """Return the target of an Airflow connection that has a host."""
    if found.conn_type != "spark_connect":
        return SparkTarget(connection, connect=False, url=found.host, extra=extra)
    host = found.host.removeprefix("sc://").rstrip("/")
    parameters = {"user_id": found.login, "token": found.password, "use_ssl": extra.get("use_ssl")}
    said = "".join(f";{name}={quote(str(value), safe='')}" for name, value in parameters.items() if value)
    port = f":{found.port}" if found.port else ""
    return SparkTarget(connection, connect=True, url=f"sc://{host}{port}" + (f"/{said}" if said else ""), extra=extra)
