"""Fetches OAUTHBEARER tokens and caches them for all connections of a process."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from threading import Lock
from time import monotonic
from typing import Any, cast
from urllib.parse import urlsplit

import requests
from kafka.net.sasl.oauth import AbstractTokenProvider
from tenacity import Retrying, retry_if_exception_type, stop_after_delay, wait_random_exponential

from ratchet.errors import BrokerUnreachable, SettingsError
from ratchet.source.token_callback import Callback
from ratchet.source.tokens import AUTHORITY, CLIENT_ID, CLIENT_SECRET, ENDPOINT, SCOPE, Grant
from ratchet.values.unfit import excerpt

TIMEOUTS = (5, 10)
"""The connect and read timeouts, in seconds."""
RETRY_SECONDS = 15
_REFRESH_FRACTION = 0.8
"""The fraction of a token's lifetime after which it is refreshed, as in Kafka's clients."""


@dataclass(frozen=True, repr=False)
class _Token:
    text: str
    until: float
    """The refresh time, on the monotonic clock."""
    extensions: dict[str, str] = field(default_factory=dict)


_cache: dict[Grant | Callback, _Token] = {}
_locks: dict[Grant | Callback, Lock] = {}


class Tokens(AbstractTokenProvider):
    """Provides the current token of a grant or callback.

    `token` raises SettingsError if the endpoint rejects the client, and BrokerUnreachable if it does not respond.
    """

    def __init__(self, grant: Grant | Callback):
        super().__init__()
        self.grant = grant
        self._extensions: dict[str, str] = {}

    def token(self) -> str:  # pyright: ignore[reportIncompatibleMethodOverride]
        """Return a valid token."""
        with _locks.setdefault(self.grant, Lock()):
            cached = _cache.get(self.grant)
            if cached is None or cached.until <= monotonic():
                cached = _cache[self.grant] = _fetch_token(self.grant)
            self._extensions = cached.extensions
            return cached.text

    def extensions(self) -> dict[str, str]:
        return dict(self.grant.extensions) | self._extensions


class _EndpointUnavailable(Exception):
    """The endpoint is temporarily unavailable."""


def _fetch_token(grant: Grant | Callback) -> _Token:
    if isinstance(grant, Callback):
        text, seconds, extensions = grant.fetch()
        return _Token(text, monotonic() + _REFRESH_FRACTION * seconds, extensions)
    parts = urlsplit(grant.endpoint)
    safe_url = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}{parts.path}"
    form = {"grant_type": "client_credentials", **({"scope": grant.scope} if grant.scope else {})}

    def request() -> requests.Response:
        response = requests.post(
            grant.endpoint, form, auth=(grant.client_id, grant.secret), timeout=TIMEOUTS, verify=grant.authority or True
        )
        if response.status_code == 429 or response.status_code >= 500:
            raise _EndpointUnavailable(f"HTTP {response.status_code} {response.reason}")
        return response

    transient = (requests.ConnectionError, requests.Timeout, _EndpointUnavailable)
    retrying = Retrying(
        retry=retry_if_exception_type(transient),
        stop=stop_after_delay(RETRY_SECONDS),
        wait=wait_random_exponential(0.2, max=3),
        reraise=True,
    )
    requested_at = monotonic()
    try:
        response = retrying(request)
    except requests.exceptions.SSLError as error:
        raise SettingsError(
            f"TLS connection to the token endpoint {safe_url} failed: {excerpt(str(error))}. Set {AUTHORITY} to its CA "
            "certificate file."
        ) from error
    except transient as error:
        raise BrokerUnreachable(
            f"cannot get a Kafka token from {safe_url} ({excerpt(str(error))}). Check that the endpoint is running and "
            f"that {ENDPOINT} is correct."
        ) from error
    except (requests.RequestException, OSError, ValueError) as error:
        raise SettingsError(
            f"request to the token endpoint {safe_url} failed: {excerpt(str(error))}. Check {ENDPOINT} and {AUTHORITY}."
        ) from error
    return _parse_token(response, safe_url, grant, requested_at)


def _parse_token(response: requests.Response, safe_url: str, grant: Grant, requested_at: float) -> _Token:
    try:
        body: Any = response.json()
    except ValueError:
        body = None
    fields = cast("dict[str, Any]", body) if isinstance(body, dict) else {}
    text, lifetime = fields.get("access_token"), fields.get("expires_in")
    if response.status_code != 200 or not isinstance(text, str):
        reason = " ".join(str(fields[name]) for name in ("error", "error_description") if name in fields)
        raise SettingsError(
            f"the token endpoint {safe_url} returned no token for client {grant.client_id}: HTTP "
            f"{response.status_code} {response.reason}{': ' + excerpt(reason) if reason else ''}. Check {ENDPOINT}, "
            f"{CLIENT_ID}, {CLIENT_SECRET} and {SCOPE}."
        )
    try:
        seconds = float(lifetime)  # pyright: ignore[reportArgumentType]
    except (TypeError, ValueError):
        # A token with an unknown lifetime is used for this connection only.
        seconds = 0.0
    return _Token(text, requested_at + _REFRESH_FRACTION * seconds)


def user_of(settings: Mapping[str, Any]) -> str | None:
    """Return the username, client id or principal in kafka-python's settings, if there is one."""
    provider = settings.get("sasl_oauth_token_provider")
    if isinstance(provider, Tokens):
        return provider.grant.client_id if isinstance(provider.grant, Grant) else f"from oauth_cb {provider.grant.path}"
    kerberos = settings.get("sasl_kerberos_name")
    return kerberos.principal if kerberos else settings.get("sasl_plain_username")
