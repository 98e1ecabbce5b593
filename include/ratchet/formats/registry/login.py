"""Authentication, TLS and proxies of a registry connection, with the extra keys of Airflow's HttpHook."""

from __future__ import annotations

from base64 import b64encode
from contextlib import suppress
from typing import Any

import requests

from ratchet.errors import SettingsError
from ratchet.values.endpoint import Endpoint
from ratchet.values.login_settings import reject_unused


def request_options(where: str, endpoint: Endpoint) -> dict[str, Any]:
    """Return the arguments for each request. On a session, environment variables would override them."""
    extra = endpoint.extra
    token, ca = extra_string(where, endpoint, "token"), extra_string(where, endpoint, "ca")
    used = ["token", "ca", "cert", "proxies"]

    if token is not None:
        header = f"Bearer {token}"
    elif endpoint.login is not None:
        header = "Basic " + b64encode(f"{endpoint.login}:{endpoint.password or ''}".encode()).decode()
    elif endpoint.password:
        raise SettingsError(f"{where} has a password but no login. Set the login, or use 'token' in the extra.")
    else:
        used.append(name := "authorization" if "authorization" in extra else "Authorization")
        header = extra_string(where, endpoint, name)
    if header and not header.isprintable():
        # The HTTP client's error would quote it.
        raise SettingsError(f"{where}: its token contains a line break or another control character. Remove that.")

    verify = extra.get("verify")
    if ca is None and verify and str(verify).lower() not in ("true", "false"):
        ca = extra_string(where, endpoint, "verify")
    if verify == ca or str(verify).lower() == "true":
        used.append("verify")
    reject_unused(
        where, extra, used, "Use one of the login, 'token' and 'Authorization', and one of 'ca' and 'verify'."
    )

    return {
        "auth": _Authorization(header) if header else None,
        "verify": ca or True,
        "cert": _client_certificate(where, extra.get("cert")),
        "proxies": _proxies(where, extra.get("proxies") or {}),
    }


def extra_string(where: str, endpoint: Endpoint, name: str) -> str | None:
    value = endpoint.extra.get(name)
    if value is not None and not isinstance(value, str):
        raise SettingsError(f"{where}: {name!r} in its extra must be a string")
    return value


def _client_certificate(where: str, value: object) -> str | tuple[str, str] | None:
    match value or None:
        case None | str() as file:
            return file
        case [str(certificate), str(key)]:
            return certificate, key
        case _:
            raise SettingsError(f"{where}: 'cert' in its extra must be a PEM file, or a list of certificate and key.")


def _proxies(where: str, value: Any) -> dict[str, str | None]:
    # The HTTP client's error for an invalid URL would quote its password.
    with suppress(AttributeError, TypeError, ValueError):
        for url in filter(None, value.values()):
            requests.Request("GET", "http://" + url.split("://", 1)[-1]).prepare()
        return dict(value)
    raise SettingsError(f"""{where}: 'proxies' in its extra must be like {{"https": "http://HOST:3128"}}.""")


class _Authorization:
    """Sets the Authorization header. As a request's `auth`, it takes precedence over .netrc."""

    def __init__(self, value: str):
        self._header = value

    def __call__(self, request: requests.PreparedRequest) -> requests.PreparedRequest:
        request.headers["Authorization"] = self._header
        return request
