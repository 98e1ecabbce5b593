"""Connection options for S3-compatible object stores.

Option names are those of the Rust library object_store, on which delta-rs and obstore are built.
"""

from __future__ import annotations

import json
import os
import re
import ssl
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from ratchet.destinations.connections import Connections, ConnectionType
from ratchet.destinations.storage.locations import Location
from ratchet.destinations.storage.settings import endpoint_url, object_setting, text_setting
from ratchet.errors import SettingsError

VERSIONING_ADVICE = "In a versioned bucket, also expire old object versions."
_CONNECTION = ConnectionType(
    name="aws",
    role="store",
    subject="an object store",
    airflow_example="--conn-login ACCESS_KEY_ID --conn-password … --conn-extra "
    '\'{"region_name": "…", "endpoint_url": "https://HOST:9000"}\' (login, password and endpoint_url where needed)',
    json_example='{"url": "https://HOST:9000", "login": "ACCESS_KEY_ID", "password": "…", '
    '"extra": {"region_name": "…"}}',
    instead_of_host='put the address of the store in its extra, as "endpoint_url": "https://HOST:9000"',
)
_BUCKET_HOST = re.compile(r".+\.(s3-accesspoint(-fips)?|s3-object-lambda|s3-outposts|accesspoint)\.")
"""The host of an access point, which leads to one bucket without naming it."""
_SUPPORTED_EXTRAS = (
    "aws_session_token, bucket_endpoint, config_kwargs, endpoint_url, region_name, service_config, verify"
)
CA_FILE = "certificate_path"
"""The option of delta-rs for a private certificate authority."""
_CLIENT_TUNING = "connect_timeout", "max_pool_connections", "read_timeout", "retries", "tcp_keepalive"
"""botocore's settings that apply only to requests for credentials, because stores have fixed limits."""
_TOKENS = ("aws_session_token", "aws_token", "session_token", "token")
"""The names, in any case, under which delta-rs looks for a session token, including in the environment."""
_REGION = "us-east-1"
"""The default region for a custom endpoint."""


def options_at(location: Location, options: dict[str, str]) -> dict[str, str]:
    """Complete the result of `options_of` for a location.

    Raises SettingsError if the libraries would mix the credentials with a token from the environment.
    """
    if "aws_access_key_id" in options and "aws_session_token" not in options:
        for variable in os.environ:
            if variable.lower() in _TOKENS:
                raise SettingsError(
                    f"{location.url}: its connection has a login but no session token, so the token in the environment "
                    f"variable {variable} would be used with it. Unset the variable, or remove the login."
                )
    if CA_FILE in options:
        read_ca_file(options[CA_FILE])
    if options.pop("bucket_endpoint", None):
        return options | {"aws_virtual_hosted_style_request": "true"}
    return options | _virtual_addressing(location.bucket, options)


def read_ca_file(path: str) -> bytes:
    """Return the certificates in a PEM file. Raises SettingsError if there are none."""
    try:
        ssl.create_default_context(cafile=path)
        return Path(path).read_bytes()
    except OSError as error:
        raise SettingsError(
            f"cannot read certificates from {path}, the 'verify' of a store's connection: {error.strerror}. "
            "Put a PEM file there on every Airflow and Spark machine."
        ) from None


def resolve_store(connections: Connections, connection: str) -> str:
    """Return the store options of an `aws` connection as JSON."""
    fields = connections.get(connection, _CONNECTION)
    return json.dumps(options_of(fields.label, fields.host, fields.login, fields.password, fields.extra))


def options_of(
    where: str, endpoint: str | None, login: str | None, password: str | None, extra: Mapping[str, Any]
) -> dict[str, str]:
    """Convert an `aws` connection, with the field names of Airflow's Amazon provider, to store options.

    Without a login, the environment's role or keys apply. Without an endpoint, the store is Amazon S3. Unsupported
    settings raise SettingsError, because ignoring a role would use the wrong privileges. Errors show no value except
    the endpoint.
    """
    unknown = sorted(extra.keys() - set(_SUPPORTED_EXTRAS.split(", ")))
    if unknown:
        raise SettingsError(
            f"{where}: {unknown[0]!r} in its extra is not supported for object stores, which accept "
            f"{_SUPPORTED_EXTRAS}. A connection in Airflow also accepts role_arn, assume_role_kwargs and profile_name."
        )
    verify = extra.get("verify", True)
    if verify is not True and not (isinstance(verify, str) and os.path.isabs(verify)):
        raise SettingsError(
            f"{where}: 'verify' in its extra must be true or the absolute path of a CA file: certificates are always "
            "checked"
        )
    if bool(login) != bool(password):
        raise SettingsError(
            f"{where} has only one of login and password. Set them to the access key ID and the secret access key, or "
            "leave both empty to use a role or keys from the environment of Airflow's processes."
        )
    token = text_setting(where, extra, "aws_session_token")
    if token and not login:
        raise SettingsError(f"{where}: 'aws_session_token' in its extra needs a login and a password")
    region = text_setting(where, extra, "region_name")
    endpoint = endpoint_url(
        where, endpoint or _service_endpoint(where, extra) or text_setting(where, extra, "endpoint_url")
    )
    bucket_endpoint = extra.get("bucket_endpoint", False)
    if not isinstance(bucket_endpoint, bool) or (bucket_endpoint and not endpoint):
        raise SettingsError(f"{where}: 'bucket_endpoint' in its extra must be true or false, and needs an endpoint")
    options = {
        # ratchet's own option, which `ObjectStore.at` removes.
        "bucket_endpoint": "true" if bucket_endpoint else None,
        CA_FILE: None if verify is True else verify,
        "aws_access_key_id": login,
        "aws_secret_access_key": password,
        "aws_session_token": token,
        "aws_region": region or (_REGION if endpoint else None),
        "aws_endpoint": endpoint,
        # Otherwise the environment's value would take precedence.
        "aws_endpoint_url_s3": endpoint,
        "aws_allow_http": "true" if endpoint and endpoint.startswith("http://") else None,
        "aws_virtual_hosted_style_request": _is_virtual(where, extra),
        # The environment must not override these: only conditional requests decide between concurrent writers.
        "aws_conditional_put": "etag",
        "aws_skip_signature": "false",
    }
    return {name: value for name, value in options.items() if value}


def _virtual_addressing(bucket: str, options: Mapping[str, str]) -> dict[str, str]:
    """Return the options to override: with virtual addressing, object_store expects the bucket in the endpoint."""
    if options.get("aws_virtual_hosted_style_request") != "true" or "aws_endpoint" not in options:
        return {}
    url = urlsplit(options["aws_endpoint"])
    if url.path.endswith(f"/{bucket}") or _BUCKET_HOST.match(url.hostname or ""):
        return {}
    with suppress(ValueError):
        ip_address(url.hostname or "")
        # An IP address has no subdomains.
        return {"aws_virtual_hosted_style_request": "false"}
    if (url.hostname == bucket and "." in bucket) or str(url.hostname).startswith(f"{bucket}."):
        return {}
    endpoint = url._replace(netloc=f"{bucket}.{url.netloc}").geturl()
    return {"aws_endpoint": endpoint, "aws_endpoint_url_s3": endpoint}


def _service_endpoint(where: str, extra: Mapping[str, Any]) -> str | None:
    """Return the S3-specific endpoint from `service_config`."""
    return text_setting(
        where, object_setting(where, object_setting(where, extra, "service_config"), "s3"), "endpoint_url"
    )


def _is_virtual(where: str, extra: Mapping[str, Any]) -> str | None:
    """Return whether botocore's `config_kwargs` selects virtual-hosted addressing, or None if it is unset."""
    config = dict(object_setting(where, extra, "config_kwargs"))
    s3_config = config.pop("s3", {})
    style = s3_config.get("addressing_style") if isinstance(s3_config, dict) else None
    if config.get("signature_version") == "s3v4":
        del config["signature_version"]
    unknown = sorted(config.keys() - set(_CLIENT_TUNING))
    if unknown or s3_config not in ({}, {"addressing_style": style}) or style not in (None, "path", "virtual"):
        raise SettingsError(
            f"{where}: 'config_kwargs' in its extra supports only {', '.join(_CLIENT_TUNING)} and "
            '{"s3": {"addressing_style": "path"}} or "virtual". '
            + (f"Remove {unknown[0]!r}." if unknown else "Correct 's3'.")
        )
    return {"path": "false", "virtual": "true"}.get(style or "")
