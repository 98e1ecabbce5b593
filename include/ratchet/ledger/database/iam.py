"""IAM authentication for PostgreSQL on Amazon RDS and Aurora, with a new token for each connection.

A URL selects it with `iam=true`, which libpq rejects, so an unaware client never sends the URL's password to a server.
That password holds the AWS credentials that sign tokens, and thus carries them to Spark, where there is no Airflow.
Without a password, the process's own AWS credentials apply.
"""

from __future__ import annotations

import json
import logging
import os
import time
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable
from dataclasses import asdict, dataclass
from functools import lru_cache
from importlib import import_module
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qs, quote, unquote, urlsplit

from ratchet.errors import LedgerUnreachable, SettingsError

if TYPE_CHECKING:
    from sqlalchemy import Engine

_FLAG = "iam=true"


@dataclass(frozen=True, repr=False)
class AwsCredentials:
    """The credentials that an `aws` connection yielded. The repr omits them."""

    connection: str
    access_key: str
    secret_key: str
    token: str | None
    region: str | None
    expires_at: float | None

    def as_password(self) -> str:
        return urlsafe_b64encode(json.dumps(asdict(self)).encode()).decode()


SOURCES: dict[str, Callable[[], AwsCredentials]] = {}
"""Functions that return current credentials, by connection ID. Only a process that has read the connection has one."""


def is_enabled(url: str) -> bool:
    return _FLAG in url.partition("?")[2].split("&")


def without_flag(url: str) -> str:
    """Return the URL in a form that libpq can parse."""
    address, _, query = url.partition("?")
    query = "&".join(part for part in query.split("&") if part != _FLAG)
    return f"{address}?{query}" if query else address


def renewed(url: str) -> str:
    """Return the URL with current AWS credentials, for a process that cannot renew them."""
    credentials = _credentials(url) if is_enabled(url) else None
    return _with_password(url, credentials.as_password()) if credentials else url


def libpq_url(url: str) -> str:
    """Return a URL with which any client can connect now."""
    return _with_password(without_flag(url), _token(url)) if is_enabled(url) else url


def authenticate(engine: Engine, url: str) -> None:
    """Give each new connection of the engine its own token, if the URL asks for that."""
    from psycopg import OperationalError
    from sqlalchemy import event

    def set_token(_dialect: object, _record: object, _args: object, parameters: dict[str, Any]) -> None:
        try:
            parameters["password"] = _token(url)
        except LedgerUnreachable as error:
            # The engine's owner reports this like any other failure to connect.
            raise OperationalError(str(error)) from None
        parameters.pop("iam", None)

    if is_enabled(url):
        event.listen(engine, "do_connect", set_token)


def quiet_botocore() -> None:
    """Suppress botocore's debug messages, which contain credentials and signatures."""
    logger = logging.getLogger("botocore")
    logger.setLevel(max(logger.getEffectiveLevel(), logging.INFO))


def _token(url: str) -> str:
    parts, credentials = urlsplit(url), _credentials(url)
    has_several_hosts = "," in parts.netloc.rpartition("@")[2]
    if not parts.hostname or not parts.username or has_several_hosts or "host" in parse_qs(parts.query):
        raise SettingsError("a PostgreSQL connection with 'iam' needs a login and a single host name. Set both.")
    if credentials and credentials.expires_at and credentials.expires_at <= time.time():
        raise LedgerUnreachable(
            f"the AWS credentials of connection {credentials.connection!r} have expired, and a retry gets new ones. If "
            "this recurs, lower slice_records or raise DurationSeconds in that connection's assume_role_kwargs"
        )
    try:
        errors = import_module("botocore.exceptions")
    except ModuleNotFoundError:
        raise SettingsError(
            "a PostgreSQL connection with 'iam' needs botocore. Install the aws extra, and botocore on Spark's workers."
        ) from None
    try:
        return _signer(credentials).generate_db_auth_token(parts.hostname, parts.port or 5432, unquote(parts.username))
    except (errors.NoRegionError, errors.NoCredentialsError, errors.ProfileNotFound) as error:
        raise SettingsError(
            f"cannot sign an IAM token for {parts.hostname}: {str(error).rstrip('.')}. Give this process AWS "
            "credentials and AWS_REGION."
        ) from None
    except (errors.BotoCoreError, errors.ClientError) as error:
        raise LedgerUnreachable(f"cannot get AWS credentials for an IAM token: {type(error).__name__}") from None


@lru_cache(maxsize=4)
def _signer(credentials: AwsCredentials | None) -> Any:
    """Return an RDS client, which signs tokens without a request."""
    quiet_botocore()
    session = import_module("botocore.session").get_session()
    if credentials is None:
        # Unlike the other AWS libraries, botocore reads only AWS_DEFAULT_REGION.
        return session.create_client("rds", os.environ.get("AWS_REGION"))
    session.set_credentials(credentials.access_key, credentials.secret_key, credentials.token)
    return session.create_client("rds", credentials.region)


def _credentials(url: str) -> AwsCredentials | None:
    password = urlsplit(url).password
    if not password:
        return None
    try:
        carried = AwsCredentials(**json.loads(urlsafe_b64decode(unquote(password))))
    except (ValueError, TypeError):
        raise SettingsError(f"a PostgreSQL URL has both a password and {_FLAG}. Remove one of them.") from None
    source = SOURCES.get(carried.connection)
    return source() if source else carried


def _with_password(url: str, password: str) -> str:
    parts = urlsplit(url)
    server = parts.netloc.rpartition("@")[2]
    return parts._replace(netloc=f"{parts.username or ''}:{quote(password, safe='')}@{server}").geturl()
