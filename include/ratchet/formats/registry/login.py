"""Authentication, TLS and proxies of a registry connection, with the extra keys of Airflow's HttpHook."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import requests

from ratchet.errors import SettingsError
from ratchet.spec.pipeline import Pipeline
from ratchet.values.endpoint import Endpoint
from ratchet.values.login_settings import Login, ignore, is_enabled, unused


def check_registries(spec: Pipeline, endpoints: Mapping[str, Endpoint]) -> None:
    """Check the settings of a spec's registries here, because users do not see the warnings of Spark's workers."""
    for declared in (each for branch in spec.branches for each in (branch.source.key, branch.source.value)):
        payload = getattr(declared, "data", declared)
        # A custom format reads its connection in its own way.
        if type(payload).__module__.startswith("ratchet.") and (name := getattr(payload, "registry", None)):
            request_options(f"connection {name!r}", endpoints[name])


def request_options(where: str, endpoint: Endpoint) -> dict[str, Any]:
    """Return the arguments for each request. On a session, environment variables would override them."""
    extra = endpoint.extra
    token, ca = extra_string(where, endpoint, "token"), extra_string(where, endpoint, "ca")
    certificate, proxies = _client_certificate(extra.get("cert")), _proxies(extra.get("proxies"))
    used = ["token", "ca", *(name for name, value in (("cert", certificate), ("proxies", proxies)) if value)]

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
    is_default = str(verify).lower() in ("true", "1", "yes", "on")
    if ca is None and isinstance(verify, str) and is_enabled(verify) and not is_default:
        ca = verify
    if verify == ca or is_default:
        used.append("verify")
    methods = ["cert", "tls"] if certificate else []
    if header:
        methods += ["basic", "password", "user_info"] if header.startswith("Basic") else ["bearer", "token", "oauth"]
    login = Login(user=endpoint.login, methods=methods, encrypted=endpoint.url.startswith("https"), verified=True)
    remedy = "Use an https:// host, with a login and password, a 'token', or a PEM file as 'cert'."
    ignore(where, unused(extra, used), login, remedy)

    return {
        "auth": _Authorization(header) if header else None,
        "verify": ca or True,
        "cert": certificate,
        "proxies": proxies,
    }


def extra_string(where: str, endpoint: Endpoint, name: str) -> str | None:
    value = endpoint.extra.get(name)
    if value is not None and not isinstance(value, str):
        raise SettingsError(f"{where}: {name!r} in its extra must be a string")
    return value


def _client_certificate(value: object) -> str | tuple[str, str] | None:
    match value or None:
        case None | str() as file:
            return file
        case [str(certificate), str(key)]:
            return certificate, key
        case _:
            return None


def _proxies(value: Any) -> dict[str, str | None]:
    # The HTTP client's error for an invalid URL would quote its password.
    with suppress(AttributeError, TypeError, ValueError):
        for url in filter(None, value.values()):
            requests.Request("GET", "http://" + url.split("://", 1)[-1]).prepare()
        return dict(value)
    return {}


class _Authorization:
    """Sets the Authorization header. As a request's `auth`, it takes precedence over .netrc."""

    def __init__(self, value: str):
        self._header = value

    def __call__(self, request: requests.PreparedRequest) -> requests.PreparedRequest:
        request.headers["Authorization"] = self._header
        return request
