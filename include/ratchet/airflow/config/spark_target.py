"""Turns the fields of a Spark connection into the address at which jobs run."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote, unquote

from ratchet.errors import SettingsError
from ratchet.spark.connect_address import PLAINTEXT, checked_address
from ratchet.values.ignored_settings import WARNINGS, warn_ignored
from ratchet.values.login_settings import Login, ignore, unused

_NOT_PARAMETERS = frozenset(
    "ui archive conf jars py-files secrets-file deploy-mode spark-binary queue namespace principal keytab".split()
)
"""Keys of the extra that belong to ratchet or to spark-submit."""
_CLIENT_PARAMETERS = ("user_id", "token", "use_ssl", "user_agent")
"""Spark's client sends all other parameters as gRPC headers."""
_SENT = re.compile("|".join(("x-.*", "grpc_.*", "authorization", PLAINTEXT, *_CLIENT_PARAMETERS)), re.IGNORECASE)
"""The keys of the extra that are parameters. Other tools keep their own notes there."""
_UNENCRYPTED = (
    'Put a TLS proxy in front of the server and add {"use_ssl": true} to the extra of the connection, or add '
    '{"plaintext": true} if you trust the network.'
)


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


def target_of(connection: str, found: Any, extra: dict[str, Any]) -> SparkTarget:
    """Return the target of an Airflow connection that has a host."""
    where = f"connection {connection!r}"
    if found.conn_type != "spark_connect":
        if found.login or found.password:
            WARNINGS.add(f"{where}: spark-submit ignores its login and password", "Remove them from it.")
        return SparkTarget(connection, connect=False, url=found.host, extra=extra)
    host, _, inline = found.host.removeprefix("sc://").partition(";")
    host = host.rstrip("/")
    if found.port and not host.endswith(f":{found.port}"):
        if re.search(r":\d+$", host):
            raise SettingsError(f"connection {connection!r}: its host and its port name different ports. Remove one.")
        host += f":{found.port}"
    pairs = [pair.partition("=") for pair in inline.split(";") if pair]
    if not all(equals for _, equals, _ in pairs):
        raise SettingsError(f"connection {connection!r}: a parameter in its host has no value. Write ;NAME=VALUE.")
    sent = {name: value for name, value in extra.items() if _SENT.fullmatch(name)}
    others = unused(extra, {*sent, *_NOT_PARAMETERS})
    others |= {name: value for name, value in sent.items() if not _can_send(name.lower(), value)}
    if found.password and sent.pop("token", None) not in (None, "", found.password):
        warn_ignored(where, "token", "The password field takes precedence. Remove one of them.")
    given = [
        *((name, unquote(value)) for name, _, value in pairs),
        ("user_id", found.login),
        ("token", found.password),
        *(pair for pair in sent.items() if pair[0] not in others),
    ]
    parameters = _parameters(connection, given)
    login = Login(
        user=parameters.get("user_id"),
        methods=("token", "bearer") if parameters.keys() & {"token", "authorization"} else (),
        encrypted="token" in parameters or parameters.get("use_ssl") == "True",
        verified=True,
    )
    ignore(where, others, login, "Remove it, or send it as an ASCII header by appending ;NAME=VALUE to the host.")
    text = "".join(f";{name}={quote(value, safe='')}" for name, value in parameters.items())
    url = checked_address(f"sc://{host}" + (f"/{text}" if text else ""), where, _UNENCRYPTED)
    return SparkTarget(connection, connect=True, url=url, extra=extra)


def _can_send(name: str, value: object) -> bool:
    is_header = re.fullmatch(r"[a-z0-9_.-]+(?<!-bin)", name) and str(value).isascii() and str(value).isprintable()
    return not isinstance(value, dict | list) and bool(is_header or name in _CLIENT_PARAMETERS)


def _parameters(connection: str, given: list[tuple[str, Any]]) -> dict[str, str]:
    """Merge the Connect parameters of a connection's fields. Errors never quote a value, which may be a secret."""
    parameters: dict[str, str] = {}
    for key, value in given:
        name, text = key.lower(), str(value)
        # ratchet chooses its sessions. Airflow's form stores use_ssl=false when its box is left alone.
        if name == "session_id" or value in (None, "") or (name == "use_ssl" and not value):
            continue
        label = f"connection {connection!r}: Spark Connect parameter {key!r}"
        if not _can_send(name, value):
            raise SettingsError(f"{label} cannot be sent as a header. Give it a name and a value in plain ASCII.")
        if name == "use_ssl":
            text = text.capitalize()
        elif isinstance(value, bool):
            text = text.lower()
        if parameters.setdefault(name, text) != text:
            raise SettingsError(f"{label} is set twice, to different values. Remove one.")
    return parameters
