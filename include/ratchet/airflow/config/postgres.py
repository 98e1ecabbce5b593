"""Converts a `postgres` connection to a URL, with the settings of Airflow's PostgreSQL provider."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from urllib.parse import quote, urlencode

from ratchet.airflow.config import aws
from ratchet.destinations.connections import ConnectionFields
from ratchet.errors import LedgerUnreachable, SettingsError
from ratchet.extras import require
from ratchet.ledger.database import iam
from ratchet.values.ignored_settings import warn_ignored
from ratchet.values.login_settings import Login, ignore, is_enabled, unused

DEFAULT_AWS = "aws_default"
_FIELDS = {"user": "login", "password": "password", "host": "host", "port": "port", "dbname": "schema"}
"""The libpq parameters that are also fields of a connection."""
_OTHER_SERVICES = "redshift", "redshift-serverless", "azure_conn_id"


def aws_connection(fields: ConnectionFields) -> str | None:
    """Return the ID of the connection that signs IAM tokens, "" for the environment's identity, or None without IAM."""
    where, extra = fields.label, fields.extra
    if not is_enabled(extra.get("iam")):
        return None
    if str(extra["iam"]).lower() not in ("true", "1"):
        raise SettingsError(f"{where}: 'iam' in its extra must be true or false")
    for name in filter(extra.get, _OTHER_SERVICES):
        raise SettingsError(
            f"{where}: {name!r} in its extra is not supported, because 'iam' works only with Amazon RDS and Aurora. "
            "Remove both, and use a password or a client certificate."
        )
    connection = extra.get("aws_conn_id", DEFAULT_AWS) or ""
    if not isinstance(connection, str):
        raise SettingsError(f"{where}: 'aws_conn_id' in its extra must be the ID of a connection")
    require("aws", f"{where}: 'iam' in its extra")
    return connection


def url_of(fields: ConnectionFields, signer: tuple[str, ConnectionFields] | None) -> str:
    """Return a URL with every part quoted. `signer` is the ID and the fields of the `aws_connection`."""
    fields = _merged(fields)
    options = _options(fields, uses_iam=signer is not None)
    password, host = fields.password, fields.host
    if signer:
        password, options["iam"] = _iam_password(fields, *signer), "true"
    user = quote(fields.login or "", safe="")
    if password:
        user += f":{quote(password, safe='')}"
    if host.startswith("/"):
        options["host"], host = host, ""
    if ":" in host:
        host = f"[{host}]"
    port = f":{fields.port}" if fields.port else ""
    url = f"postgresql://{user}{'@' if user else ''}{host}{port}/{quote(fields.schema or '', safe='')}"
    return f"{url}?{urlencode(options, quote_via=quote)}" if options else url


def _merged(fields: ConnectionFields) -> ConnectionFields:
    """Fill empty fields from the extra. The provider also overrides others, which could select another ledger."""
    for name, field in _FIELDS.items():
        if value := fields.extra.get(name):
            if str(getattr(fields, field) or value) == str(value):
                fields = replace(fields, **{field: str(value)})
            elif name == "password":
                warn_ignored(fields.label, name, "The password field takes precedence. Remove one of them.")
            else:
                raise SettingsError(f"{fields.label}: {name!r} in its extra differs from its {field}. Remove one.")
    return fields


def _options(fields: ConnectionFields, *, uses_iam: bool) -> dict[str, str]:
    from psycopg import pq

    # The defaults include environment variables such as PGSSLMODE.
    known = {option.keyword.decode(): option.val for option in pq.Conninfo.get_defaults()}
    mode = str(fields.extra.get("sslmode") or (known["sslmode"] or b"").decode())
    verified = mode.startswith("verify") or fields.host.startswith("/")
    methods = ("password", "basic", "scram", "md5", "ldap", "cert", "peer", "trust")
    login = Login(
        user=fields.login,
        methods=("iam",) if uses_iam else methods if fields.password else (*methods, "kerberos", "gss"),
        encrypted=verified or mode == "require",
        verified=verified,
        uses_cloud_identity=uses_iam,
    )
    remedy = "Remove it, or use a libpq parameter such as sslmode at the top level of the extra."
    ignore(fields.label, unused(fields.extra, {*known, "iam"}), login, remedy)
    if isinstance(query := fields.extra.get("sqlalchemy_query"), dict):
        repeated = [name for name, value in query.items() if fields.extra.get(name) == value]
        ignore(fields.label, unused(query, repeated), login, remedy, "sqlalchemy_query.")
    return {name: str(value) for name, value in fields.extra.items() if name in known and name not in _FIELDS}


def _iam_password(fields: ConnectionFields, connection: str, signer: ConnectionFields) -> str:
    if not fields.login or not fields.host or fields.host.startswith("/") or "," in fields.host:
        raise SettingsError(f"{fields.label}: 'iam' in its extra needs a login and a single host name. Set both.")
    source = partial(aws.credentials, connection, signer, LedgerUnreachable)
    credentials = source()
    if not credentials.region:
        raise SettingsError(
            f"{fields.label}: 'iam' in its extra needs the database's region. Set 'region_name' in the extra of the "
            "connection that 'aws_conn_id' names, or set AWS_DEFAULT_REGION."
        )
    iam.SOURCES[connection] = source
    return credentials.as_password()
