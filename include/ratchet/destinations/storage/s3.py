"""Locations and connection options for S3-compatible object stores.

Option names are those of the Rust library object_store, on which delta-rs and obstore are built.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, cast
from urllib.parse import urlsplit
from uuid import uuid4

from ratchet.destinations.connections import Connections, ConnectionType
from ratchet.errors import DestinationRefused, SettingsError

if TYPE_CHECKING:
    from obstore.store import S3Config, S3Store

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
_BUCKET = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
_BUCKET_HOST = re.compile(r".+\.(s3-accesspoint(-fips)?|s3-object-lambda|s3-outposts|accesspoint)\.")
"""The host of an access point, which leads to one bucket without naming it."""
_KEY = re.compile(r"[A-Za-z0-9_.=-]+(/[A-Za-z0-9_.=-]+)*")
"""The characters that all clients encode identically."""
KEY_LIMIT = 1024
"""The longest key that S3 allows, in bytes."""
_KEY_BYTES = 700
"""The longest prefix. The rest of a key is reserved for paths within the table."""
_SUPPORTED_EXTRAS = (
    "aws_session_token, bucket_endpoint, config_kwargs, endpoint_url, region_name, service_config, verify"
)
_TOKENS = ("aws_session_token", "aws_token", "session_token", "token")
"""The names, in any case, under which delta-rs looks for a session token, including in the environment."""
_REGION = "us-east-1"
"""The default region for a custom endpoint."""
SECONDS, CONNECT_SECONDS = 30, 5
"""The request and connect timeouts."""
RETRIES, RETRY_SECONDS = 10, 30
"""The retry limits, which report an outage within about a minute."""


@dataclass(frozen=True)
class ObjectStore:
    """A location in a bucket and its options. The repr omits the options, which include secrets."""

    bucket: str
    prefix: str
    options: Mapping[str, str] = field(repr=False)

    @classmethod
    def at(cls, name: str, by: str) -> ObjectStore:
        """Build a store from a destination's name and the result of `options_of` as JSON.

        Raises SettingsError if the libraries would mix the credentials with a token from the environment.
        """
        bucket, prefix = place_of(name)
        options = json.loads(by)
        if "aws_access_key_id" in options and "aws_session_token" not in options:
            for variable in os.environ:
                if variable.lower() in _TOKENS:
                    raise SettingsError(
                        f"{name}: its connection has a login but no session token, so the token in the environment "
                        f"variable {variable} would be used with it. Unset the variable, or remove the login."
                    )
        if options.pop("bucket_endpoint", None):
            return cls(bucket, prefix, options | {"aws_virtual_hosted_style_request": "true"})
        return cls(bucket, prefix, options | _virtual_addressing(bucket, options))

    def connected(self) -> S3Store:
        """Return an obstore client for the location."""
        from obstore.store import S3Store

        # The keys are checked when they are used.
        config = cast("S3Config", dict(self.options))
        return S3Store(
            self.bucket,
            prefix=self.prefix,
            config=config,
            client_options={"timeout": f"{SECONDS}s", "connect_timeout": f"{CONNECT_SECONDS}s"},
            retry_config={"max_retries": RETRIES, "retry_timeout": timedelta(seconds=RETRY_SECONDS)},
        )

    def supports_conditional_put(self) -> bool:
        """Test whether the store honors conditional puts, by creating and deleting an empty object.

        This cannot show whether concurrent puts are handled correctly. obstore's errors propagate.
        """
        import obstore
        from obstore.exceptions import AlreadyExistsError, BaseError

        store, key = self.connected(), f"_ratchet/{uuid4().hex}"
        try:
            obstore.put(store, key, b"", mode="create")
            obstore.put(store, key, b"", mode="create")
            supported = False
        except AlreadyExistsError:
            supported = True
        # The object is empty, and the user may lack permission to delete it.
        with suppress(BaseError):
            obstore.delete(store, key)
        return supported

    def unconditional(self, where: str) -> DestinationRefused:
        """Return the error for a store that fails `supports_conditional_put`."""
        return DestinationRefused(
            f"{where}: the store ignores If-None-Match and overwrote an existing object, so one of two concurrent "
            "commits would be lost; nothing was sent. Use a store that supports conditional writes."
        )

    @property
    def url(self) -> str:
        return f"s3://{self.bucket}/{self.prefix}"


def is_in_store(name: str) -> bool:
    """Whether a destination's name is a URL of any scheme, as opposed to a path."""
    return "://" in name


def check_connection(name: str, store: str | None) -> None:
    """Raise ValueError if an object store location lacks a connection ID, or a directory has one."""
    if is_in_store(name) and not store:
        raise ValueError(f"store: {name} requires the ID of an Airflow connection of type aws")
    if not is_in_store(name) and store is not None:
        raise ValueError(f"store: {name} is a directory and needs no connection. Remove store, or use s3://…")


def normalize_url(name: str) -> str:
    """Normalize `s3://bucket/prefix`. Raises ValueError if it is invalid."""
    return "s3://" + "/".join(place_of(name))


def place_of(name: str) -> tuple[str, str]:
    """Split `s3://bucket/prefix` into bucket and prefix, without trailing slashes. Raises ValueError if invalid."""
    scheme, _, rest = name.partition("://")
    if scheme != "s3":
        remedy = (
            f"write s3://{rest}" if scheme.lower() in ("s3", "s3a", "s3n") else "other stores are not supported yet"
        )
        raise ValueError(f"{name!r}: an object store location must have the form s3://bucket/orders; {remedy}")
    if "@" in name:
        # The message omits the URL, which may contain a password.
        raise ValueError("an object store location must not contain credentials. Put them in the connection")
    bucket, _, prefix = rest.partition("/")
    prefix = prefix.rstrip("/")
    if not _BUCKET.fullmatch(bucket) or ".." in bucket:
        raise ValueError(
            f"{name!r}: {bucket!r} is not a valid bucket name. Use 3 to 63 lower-case letters, digits, '.' and '-'"
        )
    if not prefix:
        raise ValueError(f"{name!r} is a whole bucket. Add a prefix, such as s3://{bucket}/orders")
    if not _KEY.fullmatch(prefix) or {".", ".."} & set(prefix.split("/")):
        raise ValueError(
            f"{name!r}: the prefix may contain only ASCII letters, digits, '_', '.', '=' and '-' between single "
            "slashes, and no '.' or '..' segment"
        )
    if len(prefix) > _KEY_BYTES:
        raise ValueError(f"the prefix has {len(prefix)} characters, but the limit is {_KEY_BYTES}")
    return bucket, prefix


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
            f"{_SUPPORTED_EXTRAS}. To use a role or a profile, set it in the environment of Airflow's processes and "
            "leave login and password empty."
        )
    if extra.get("verify", True) is not True:
        raise SettingsError(f"{where}: 'verify' in its extra must be true: certificates are always checked")
    if bool(login) != bool(password):
        raise SettingsError(
            f"{where} has only one of login and password. Set them to the access key ID and the secret access key, or "
            "leave both empty to use a role or keys from the environment of Airflow's processes."
        )
    token = _text(where, extra, "aws_session_token")
    if token and not login:
        raise SettingsError(f"{where}: 'aws_session_token' in its extra needs a login and a password")
    region = _text(where, extra, "region_name")
    endpoint = _endpoint(where, endpoint or _service_endpoint(where, extra) or _text(where, extra, "endpoint_url"))
    bucket_endpoint = extra.get("bucket_endpoint", False)
    if not isinstance(bucket_endpoint, bool) or (bucket_endpoint and not endpoint):
        raise SettingsError(f"{where}: 'bucket_endpoint' in its extra must be true or false, and needs an endpoint")
    options = {
        # ratchet's own option, which `ObjectStore.at` removes.
        "bucket_endpoint": "true" if bucket_endpoint else None,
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


def _text(where: str, extra: Mapping[str, Any], name: str) -> str | None:
    value = extra.get(name)
    if value is not None and not isinstance(value, str):
        raise SettingsError(f"{where}: {name!r} in its extra must be a string")
    return value or None


def _object(where: str, extra: Mapping[str, Any], name: str) -> dict[str, Any]:
    value = extra.get(name) or {}
    if not isinstance(value, dict):
        raise SettingsError(f"{where}: {name!r} in its extra must be a JSON object")
    return cast("dict[str, Any]", value)


def _service_endpoint(where: str, extra: Mapping[str, Any]) -> str | None:
    """Return the S3-specific endpoint from `service_config`."""
    return _text(where, _object(where, _object(where, extra, "service_config"), "s3"), "endpoint_url")


def _is_virtual(where: str, extra: Mapping[str, Any]) -> str | None:
    """Return whether botocore's `config_kwargs` selects virtual-hosted addressing, or None if it is unset."""
    config = dict(_object(where, extra, "config_kwargs"))
    s3_config = config.pop("s3", {})
    style = s3_config.get("addressing_style") if isinstance(s3_config, dict) else None
    if config or s3_config not in ({}, {"addressing_style": style}) or style not in (None, "path", "virtual"):
        raise SettingsError(
            f"{where}: 'config_kwargs' in its extra supports only "
            '{"s3": {"addressing_style": "path"}} or "virtual"'
        )
    return {"path": "false", "virtual": "true"}.get(style or "")


def _endpoint(where: str, endpoint: str | None) -> str | None:
    if not endpoint:
        return None
    url = urlsplit(endpoint)
    if "@" in url.netloc:
        # The message omits the URL, which may contain a password.
        raise SettingsError(
            f"{where}: its endpoint contains credentials. Put them in the connection's login and password."
        )
    try:
        is_valid = url.scheme in ("http", "https") and bool(url.hostname) and (url.port or 1) > 0
    except ValueError:
        is_valid = False
    if not is_valid or url.query or url.fragment or re.search(r"\s", endpoint):
        raise SettingsError(
            f"{where}: its endpoint {endpoint!r} is not a valid URL. Use https://HOST or http://HOST:9000"
        )
    return endpoint.rstrip("/")
