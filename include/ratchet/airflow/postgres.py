"""Converts a `postgres` connection to a URL, with the settings of Airflow's PostgreSQL provider."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from urllib.parse import quote, urlencode

from ratchet.airflow import aws
from ratchet.destinations.connections import ConnectionFields
from ratchet.errors import LedgerUnreachable, SettingsError
from ratchet.extras import require
from ratchet.ledger import iam
from ratchet.values.login_settings import reject_unused

DEFAULT_AWS = "aws_default"
_FIELDS = {"user": "login", "password": "password", "host": "host", "port": "port", "dbname": "schema"}
"""The libpq parameters that are also fields of a connection."""
_OTHER_SERVICES = "redshift", "redshift-serverless", "azure_conn_id"


def aws_connection(fields: ConnectionFields) -> str | None:
    """Return the ID of the connection that signs IAM tokens, "" for the environment's identity, or None without IAM."""
    where, extra = fields.label, fields.extra
    # A connection in URI form has only strings.
    flag = str(extra.get("iam") or False).lower()
    if flag in ("false", "0"):
        return None
    if flag not in ("true", "1"):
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
    fields, options = _merged(fields), _options(fields)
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
            if str(getattr(fields, field) or value) != str(value):
                raise SettingsError(f"{fields.label}: {name!r} in its extra differs from its {field}. Remove one.")
            fields = replace(fields, **{field: str(value)})
    return fields


def _options(fields: ConnectionFields) -> dict[str, str]:
    from psycopg import pq

    known = {option.keyword.decode() for option in pq.Conninfo.get_defaults()}
    remedy = "Remove it, or use a libpq parameter such as sslmode at the top level of the extra."
    reject_unused(fields.label, fields.extra, {*known, "iam"}, remedy)
    if isinstance(query := fields.extra.get("sqlalchemy_query"), dict):
        others = {f"sqlalchemy_query.{name}": value for name, value in query.items() if fields.extra.get(name) != value}
        reject_unused(fields.label, others, (), remedy)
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
