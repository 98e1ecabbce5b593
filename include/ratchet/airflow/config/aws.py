"""Gets the credentials of an `aws` connection from Airflow's Amazon provider."""

from __future__ import annotations

import json
import time
from dataclasses import replace
from functools import lru_cache
from importlib import import_module
from typing import Any

from ratchet.destinations.connections import ConnectionFields
from ratchet.errors import DestinationUnreachable, RatchetError, SettingsError
from ratchet.extras import require
from ratchet.ledger.database.iam import AwsCredentials, quiet_botocore
from ratchet.values.login_settings import is_enabled, unsupported, unused

_ROLE_SETTINGS = (
    "assume_role_kwargs",
    "assume_role_method",
    "assume_role_with_saml",
    "assume_role_with_web_identity_federation",
    "assume_role_with_web_identity_federation_audience",
    "assume_role_with_web_identity_token_file",
)
_KEYS = "aws_access_key_id", "aws_secret_access_key"
_PROVIDER_SETTINGS = "role_arn", "profile_name", *_KEYS, *_ROLE_SETTINGS
"""The extras that only the provider can resolve."""
_OBSOLETE = "session_kwargs", "s3_config_file", "aws_account_id"
_STS_LIMITS = {"connect_timeout": 5, "read_timeout": 10, "retries": {"mode": "standard", "total_max_attempts": 3}}
_TRANSIENT_CODES = "Throttling", "ThrottlingException", "RequestLimitExceeded", "IDPCommunicationError"
REUSE_SECONDS = 300
"""How long a process reuses a session. Spark cannot renew credentials, so a slice must get most of their lifetime."""


def exchange(connection: str, fields: ConnectionFields) -> ConnectionFields:
    """Replace a role, a profile or keys in the extra by the keys that they yield. Other connections are unchanged."""
    extra = {name: value for name, value in fields.extra.items() if name not in _PROVIDER_SETTINGS}
    setting = next((name for name in _PROVIDER_SETTINGS if fields.extra.get(name)), None)
    if setting is None:
        return replace(fields, extra=extra)
    require("aws", f"{fields.label}: {setting!r} in its extra")
    keys = credentials(connection, fields, DestinationUnreachable)
    extra |= {"aws_session_token": keys.token, "region_name": keys.region}
    return replace(fields, login=keys.access_key, password=keys.secret_key, extra=extra)


def credentials(connection: str, fields: ConnectionFields, outage: type[RatchetError]) -> AwsCredentials:
    """Return current credentials. Raises `outage` if a retry may succeed, and otherwise SettingsError."""
    _check(fields)
    extra = json.dumps({name: value for name, value in fields.extra.items() if value not in (None, "")})
    try:
        source, region = _login(connection, fields.login, fields.password, extra, time.monotonic() // REUSE_SECONDS)
        keys = source.get_frozen_credentials()
    except Exception as error:
        # The provider and custom session factories also raise plain exceptions.
        raise _translate(error, fields, outage) from None
    expiry = getattr(source, "_expiry_time", None)
    return AwsCredentials(
        connection, keys.access_key, keys.secret_key, keys.token, region, expiry.timestamp() if expiry else None
    )


@lru_cache(maxsize=32)
def _login(connection: str, login: str | None, password: str | None, extra: str, _period: float) -> tuple[Any, Any]:
    """Return botocore's self-renewing credentials and the region.

    The hook would read the connection again, which needs Airflow's supervisor, so its session factory is used directly.
    """
    provider = import_module("airflow.providers.amazon.aws.hooks.base_aws")
    quiet_botocore()
    settings = json.loads(extra)
    settings["config_kwargs"] = _STS_LIMITS | settings.get("config_kwargs", {})
    wrapper = provider.AwsConnectionWrapper.from_connection_metadata(connection, login, password, settings)
    session = provider.SessionFactory(conn=wrapper).create_session()
    source = session.get_credentials()
    if source is None:
        raise import_module("botocore.exceptions").NoCredentialsError()
    return source, session.region_name


def _check(fields: ConnectionFields) -> None:
    """Reject the settings that the provider would ignore in favor of another identity."""
    where, extra = fields.label, fields.extra
    remedy = "Use role_arn with assume_role_kwargs, profile_name, or the login and password."
    for name, value in unused(extra, (*_PROVIDER_SETTINGS, "aws_session_token", "verify")).items():
        if is_enabled(value):
            raise unsupported(where, name, remedy)
    for name in filter(extra.get, _OBSOLETE):
        raise SettingsError(f"{where}: {name!r} in its extra is obsolete. {remedy}")
    for name in filter(extra.get, () if extra.get("role_arn") else _ROLE_SETTINGS):
        raise SettingsError(f"{where}: {name!r} in its extra has no effect without 'role_arn'. Add that, or remove it.")
    pairs = {"login and password": (fields.login, fields.password), " and ".join(_KEYS): tuple(map(extra.get, _KEYS))}
    given = [pair for pair in pairs.values() if any(pair)]
    for names, pair in pairs.items():
        if any(pair) and not all(pair):
            raise SettingsError(f"{where} has only one of {names}. Set both or neither.")
    if given and given[0] != given[-1]:
        raise SettingsError(f"{where} has a login, and other keys in {_KEYS[0]!r} in its extra. Remove one pair.")
    if extra.get("aws_session_token") and not given:
        raise SettingsError(f"{where}: 'aws_session_token' in its extra needs a login and a password")


def _translate(error: Exception, fields: ConnectionFields, outage: type[RatchetError]) -> RatchetError:
    errors = import_module("botocore.exceptions")
    if isinstance(error, errors.ClientError):
        response = vars(error)["response"]
        # The message may quote the signed request, including its session token.
        code = response["Error"].get("Code")
        reason = f"AWS returned {code}"
        is_transient = code in _TRANSIENT_CODES or response["ResponseMetadata"]["HTTPStatusCode"] >= 500
    else:
        reason = f"{type(error).__name__}: {' '.join(str(error).split())}"
        is_transient = isinstance(
            error, errors.ConnectionError | errors.HTTPClientError | errors.CredentialRetrievalError
        )
    for secret in filter(None, (fields.password, fields.extra.get(_KEYS[1]), fields.extra.get("aws_session_token"))):
        reason = reason.replace(str(secret), "***")
    problem = f"{fields.label}: cannot get AWS credentials: {reason.rstrip('.')}"
    if is_transient:
        return outage(f"{problem}. Retry when the service is reachable.")
    return SettingsError(f"{problem}. Check its keys, region_name, profile and role, and the role's trust policy.")
