"""Parses the OAUTHBEARER properties: the token endpoint, client id and secret.

They describe OAuth's client credentials grant, https://www.rfc-editor.org/rfc/rfc6749#section-4.4, which Kafka's
clients support since https://cwiki.apache.org/confluence/x/aY8YCg (KIP-768).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from ratchet.errors import SettingsError

ENDPOINT = "sasl.oauthbearer.token.endpoint.url"
CLIENT_ID = "sasl.oauthbearer.client.credentials.client.id"
CLIENT_SECRET = "sasl.oauthbearer.client.credentials.client.secret"
SCOPE = "sasl.oauthbearer.scope"
AUTHORITY = "https.ca.location"
"""librdkafka's property for the CA certificate file of the token endpoint."""
PROPERTIES = frozenset({ENDPOINT, CLIENT_ID, CLIENT_SECRET, SCOPE, AUTHORITY})
JAAS_OPTIONS = frozenset({"clientId", "clientSecret", "scope"})


@dataclass(frozen=True)
class Grant:
    """The parameters of a token request."""

    endpoint: str
    client_id: str
    secret: str
    scope: str | None = None
    authority: str | None = None
    """The endpoint's CA certificate file, or None for the default trust store."""
    extensions: tuple[tuple[str, str], ...] = ()
    """The SASL extensions sent with each token, such as Confluent's logicalCluster."""

    def __repr__(self) -> str:
        return f"Grant({self.endpoint!r}, {self.client_id!r})"


def grant(properties: Mapping[str, str], login: Mapping[str, str]) -> Grant:
    """Build a grant from Kafka properties, falling back to the JAAS options that older clients use.

    Raises SettingsError, which quotes no secret, if the endpoint, client id or secret is missing.
    """
    client_id = properties.get(CLIENT_ID) or login.get("clientId")
    secret = properties.get(CLIENT_SECRET) or login.get("clientSecret")
    missing = [
        name
        for name, value in ((ENDPOINT, properties.get(ENDPOINT)), (CLIENT_ID, client_id), (CLIENT_SECRET, secret))
        if not value
    ]
    if missing:
        raise SettingsError(
            f"OAUTHBEARER authentication requires {', '.join(missing)}. Set these, or name a function that "
            "returns tokens in oauth_cb."
        )
    assert client_id and secret
    scope = properties.get(SCOPE) or login.get("scope")
    return Grant(properties[ENDPOINT], client_id, secret, scope, properties.get(AUTHORITY), extensions_of(login))


def extensions_of(login: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    """Return the SASL extensions among JAAS options."""
    prefix = "extension_"
    return tuple((k.removeprefix(prefix), v) for k, v in sorted(login.items()) if k.startswith(prefix))
