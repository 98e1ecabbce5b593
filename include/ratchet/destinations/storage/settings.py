"""Checks that the connections of all object stores share. Errors name a setting, but show no secret."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Mapping
from typing import Any, cast
from urllib.parse import urlsplit

from ratchet.destinations.connections import ConnectionFields
from ratchet.errors import SettingsError


def supported_extra(fields: ConnectionFields, supported: Collection[str], remedy: str) -> dict[str, Any]:
    """Return the settings in a connection's extra. Raises SettingsError for one that would be ignored.

    Airflow's form also stores its empty fields, and older versions prefix each name with the connection type.
    """
    extra: dict[str, Any] = {}
    for name, value in fields.extra.items():
        short_name = re.sub(r"^extra__[a-z_]+?__", "", name)
        if value not in (None, "") and (short_name == name or short_name not in fields.extra):
            extra[short_name] = value
    if unknown := sorted(extra.keys() - set(supported)):
        raise SettingsError(f"{fields.label}: {unknown[0]!r} in its extra is not supported for object stores. {remedy}")
    if fields.port or fields.schema:
        raise SettingsError(
            f"{fields.label}: its {'port' if fields.port else 'schema'} is not used. Remove it, and give a custom "
            "endpoint in the host, as https://HOST:PORT"
        )
    return extra


def reject_variables(where: str, names: Collection[str]) -> None:
    """Raise SettingsError if one of these variables is set, which the libraries prefer to the connection's login."""
    for variable in os.environ:
        if variable.upper() in names:
            raise SettingsError(
                f"{where}: the environment variable {variable} would replace the login of its connection. Unset the "
                "variable, or remove the login."
            )


def text_setting(where: str, extra: Mapping[str, Any], name: str) -> str | None:
    value = extra.get(name)
    if value is not None and not isinstance(value, str):
        raise SettingsError(f"{where}: {name!r} in its extra must be a string")
    return value or None


def object_setting(where: str, extra: Mapping[str, Any], name: str) -> dict[str, Any]:
    value = extra.get(name) or {}
    if not isinstance(value, dict):
        raise SettingsError(f"{where}: {name!r} in its extra must be a JSON object")
    return cast("dict[str, Any]", value)


def endpoint_url(where: str, endpoint: str | None) -> str | None:
    if not endpoint:
        return None
    if re.search(r"@|sig=|key=", endpoint, re.IGNORECASE):
        # The message omits the URL, which may contain a password.
        raise SettingsError(
            f"{where}: its endpoint contains credentials. Put them in the connection's login and password."
        )
    try:
        url = urlsplit(endpoint)
        is_valid = url.scheme in ("http", "https") and bool(url.hostname) and (url.port or 1) > 0
    except ValueError:
        is_valid = False
    if not is_valid or re.search(r"[\s?#]", endpoint):
        raise SettingsError(
            f"{where}: its endpoint {endpoint!r} is not a valid URL. Use https://HOST or http://HOST:9000"
        )
    return endpoint.rstrip("/")
