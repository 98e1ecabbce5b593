"""The fields of `SqlTable`, and its connection."""

from __future__ import annotations

import json
from abc import ABC
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any, ClassVar, Literal
from urllib.parse import unquote, urlsplit

from pydantic import Field, field_validator

from ratchet.destinations.compatibility import unfit_for_json
from ratchet.destinations.connections import GENERIC, ConnectionFields, Connections, ConnectionType
from ratchet.destinations.port import Destination
from ratchet.destinations.sql_table.row_size import table_problem
from ratchet.errors import SettingsError
from ratchet.sinks.types import POSITION, SENT, TXID
from ratchet.spec.columns import TABLE, Column
from ratchet.values.login_settings import Login, ignore, unused

MARKS = "ratchet_marks"
"""The table of commit markers, in the same database as the destination."""
_DIALECTS = ("mysql", "mariadb")
_TLS_SETTINGS = "ca", "capath", "cert", "key", "password", "cipher", "check_hostname", "verify_mode"
_CONNECTION = ConnectionType(
    name="mysql",
    any_type=True,
    airflow_example="--conn-host HOST --conn-login USER --conn-password … --conn-schema DATABASE",
    json_example='{"url": "mysql://HOST/DATABASE", "login": "USER", "password": "…"}',
)


@dataclass(frozen=True, repr=False)
class Server:
    """How the server is reached. The repr omits the fields, which include the password."""

    host: str
    port: int
    login: str | None
    password: str | None
    database: str | None
    options: dict[str, Any]
    """Further arguments for PyMySQL."""

    @classmethod
    def from_json(cls, text: str) -> Server:
        return cls(**json.loads(text))

    @classmethod
    def of(cls, fields: ConnectionFields) -> Server:
        """Read a connection whose host may be a URL. Raises SettingsError for another kind of database."""
        try:
            url = urlsplit(fields.host if "://" in fields.host else "")
            port = url.port or fields.port or 3306
        except ValueError:
            raise SettingsError(f"{fields.label} has an invalid URL. Write mysql://HOST:3306/DATABASE.") from None
        dialect = url.scheme.partition("+")[0] or (fields.kind if fields.kind != GENERIC else None) or "mysql"
        if dialect not in _DIALECTS:
            instead = "Use Table for PostgreSQL" if dialect.startswith("postgres") else "Use Custom for other databases"
            raise SettingsError(
                f"{fields.label}: SqlTable works with MySQL and MariaDB, not with {dialect}. {instead}."
            )
        if url.query:
            raise SettingsError(f"{fields.label}: the URL has parameters. Put ssl or unix_socket into the extra.")
        login, password = fields.login or unquote(url.username or ""), fields.password or unquote(url.password or "")
        host, options = url.hostname if url.scheme else fields.host, _options(fields, login)
        if not host and "unix_socket" not in options:
            raise SettingsError(f"{fields.label} has no host. Set it, or put unix_socket into the extra.")
        return cls(host or "localhost", port, login, password, unquote(url.path[1:]) or fields.schema, options)


def _options(fields: ConnectionFields, user: str) -> dict[str, Any]:
    options = {name: fields.extra[name] for name in ("ssl", "unix_socket") if fields.extra.get(name)}
    if isinstance(options.get("ssl"), str):
        # Airflow's MySQL provider also accepts the object as text.
        with suppress(ValueError):
            options["ssl"] = json.loads(options["ssl"])
    tls = options.get("ssl", {})
    unusable = [] if isinstance(tls, dict) else ["ssl"]
    unusable += [name for name in fields.extra if name.startswith("ssl_")]
    if unusable:
        raise SettingsError(
            f"{fields.label}: ratchet cannot apply the TLS setting {unusable[0]!r}. "
            'Use only {"ssl": {"ca": "FILE"}} in the '
            "extra, with cert and key if the server needs them."
        )
    verified = bool(tls.get("ca") or tls.get("capath"))
    login = Login(user=user, methods=("password", "basic"), encrypted=bool(tls), verified=verified)
    remedy = 'Remove it, and log in with a password. For TLS, use {"ssl": {"ca": "FILE"}}, with any cert and key.'
    ignore(fields.label, unused(fields.extra, ["ssl"]), login, remedy)
    ignore(fields.label, {f"ssl.{name}": tls[name] for name in tls if name not in _TLS_SETTINGS}, login, remedy)
    return options


class SqlTableConfig(Destination, ABC, frozen=True):
    """The settings of `SqlTable`, without any dependency on its client."""

    can_revise: ClassVar[bool] = True
    needs_small_transactions: ClassVar[bool] = True
    ratchet_extra: ClassVar[str | None] = "mariadb"
    kind: Literal["sql_table"] = "sql_table"
    database: str = Field(min_length=1)
    """The ID of the Airflow connection, of type `mysql`."""

    @field_validator("name")
    @classmethod
    def _check_name(cls, name: str) -> str:
        if not TABLE.fullmatch(name):
            raise ValueError(f"{name!r} is not a valid table name. Use a to z, 0 to 9 and _, starting with a letter")
        if name.rpartition(".")[2] == MARKS:
            raise ValueError(f"{MARKS} is reserved for ratchet's commit markers. Use another table")
        return name

    @property
    def reached_by(self) -> str:
        return _CONNECTION.name

    @property
    def connection(self) -> str:
        return self.database

    @property
    def address(self) -> str:
        return f"{self.database}:{self.name}"

    def resolve_connection(self, connections: Connections) -> str:
        return json.dumps(asdict(Server.of(connections.get(self.database, _CONNECTION))))

    def place(self, server: Server) -> tuple[str, str]:
        """Return the database and the table. Raises SettingsError if there is no database."""
        database, _, table = self.name.rpartition(".")
        if not (database or server.database):
            raise SettingsError(
                f"Destination {self.address} has no database. Set the connection's schema, or write DATABASE.{table}."
            )
        return database or server.database or "", table

    def misfit(self, fields: Sequence[Column], key: Sequence[Column]) -> str | None:
        for column in fields:
            if unfit := unfit_for_json(column.type):
                return f"{self.address}: column {column.name!r}: {unfit}"
        problem = table_problem(fields, key, (*POSITION, TXID) if key else SENT)
        return problem and f"{self.address}: {problem}"
