"""Kafka's client properties, by their Java names, for clients that are written in Python."""

from __future__ import annotations

import re
from collections.abc import Mapping

from ratchet.errors import SettingsError
from ratchet.source import cloud_tokens, jaas, kerberos, tls, tokens
from ratchet.source.token_callback import ARGUMENT, CALLBACK, Callback, callback_of

_SAME = {
    "security.protocol": "security_protocol",
    "sasl.mechanism": "sasl_mechanism",
    "sasl.kerberos.service.name": "sasl_kerberos_service_name",
    "ssl.truststore.location": "ssl_cafile",
    "client.id": "client_id",
    "client.dns.lookup": "client_dns_lookup",
}
_HANDLER = "sasl.login.callback.handler.class"
"""The class that asks for tokens in Java's client."""
_ASKS_FOR_TOKENS = "OAuthBearerLoginCallbackHandler"
_LOGIN = jaas.PROPERTY
KNOWN = frozenset(
    {
        "bootstrap.servers",
        _LOGIN,
        CALLBACK,
        ARGUMENT,
        *_SAME,
        *tls.PROPERTIES,
        _HANDLER,
        *tokens.PROPERTIES,
    }
)
"""What a connection may be made with."""
_PROTOCOLS = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
_JAAS_LOGINS = ("PlainLoginModule", "ScramLoginModule")
_BY_TOKENS = "OAUTHBEARER"
_MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", _BY_TOKENS, "GSSAPI")
_USUAL_LOOKUP = "use_all_dns_ips"
_EVENT_HUBS = re.compile(r"\.servicebus\.(windows\.net|usgovcloudapi\.net|chinacloudapi\.cn)\b", re.IGNORECASE)


def client_settings(properties: dict[str, str]) -> dict[str, object]:
    """Java-style client properties as keyword arguments of kafka-python's clients.

    Properties that only tune (fetch sizes and the like) are left out, as they mean nothing to these clients.
    Raises SettingsError for a missing `bootstrap.servers`, and for what bears on safety and cannot be honoured: a
    connection must not be less safe than it was asked to be.
    """
    protocol, mechanism = properties.get("security.protocol", "PLAINTEXT"), properties.get("sasl.mechanism", "GSSAPI")
    if protocol not in _PROTOCOLS:
        raise SettingsError(
            f"Kafka property security.protocol={protocol} is not supported; use one of {', '.join(_PROTOCOLS)}"
        )
    if mechanism == "AWS_MSK_IAM":
        raise SettingsError(
            "Kafka property sasl.mechanism=AWS_MSK_IAM is not supported. Set it to OAUTHBEARER, which Amazon MSK "
            "accepts for the same IAM login, and remove the other sasl properties."
        )
    if mechanism not in _MECHANISMS:
        raise SettingsError(
            f"Kafka property sasl.mechanism={mechanism} is not supported; use one of {', '.join(_MECHANISMS)}, or TLS "
            "with a client certificate"
        )
    if not properties.get("bootstrap.servers"):
        raise SettingsError("the Kafka connection has no bootstrap.servers; set it to host:port,host:port")
    if _EVENT_HUBS.search(properties["bootstrap.servers"]):
        raise SettingsError(
            "Azure Event Hubs is not supported, because a recreated topic cannot be detected without topic ids. "
            "Mirror the records to Apache Kafka 2.8 or later, and name that cluster in bootstrap.servers."
        )
    settings: dict[str, object] = {"bootstrap_servers": properties["bootstrap.servers"].split(",")}
    for name, value in properties.items():
        if name in _SAME:
            settings[_SAME[name]] = value
        elif name == _HANDLER:
            if value.rpartition(".")[2] != _ASKS_FOR_TOKENS:
                raise SettingsError(
                    f"Kafka property {name}={value} is not supported, because ratchet cannot run Java classes; use a "
                    f"client id and secret, or a Python function in {CALLBACK}"
                )
        elif name in (CALLBACK, ARGUMENT):
            if mechanism != _BY_TOKENS or not protocol.startswith("SASL_"):
                raise SettingsError(
                    f"Kafka property {name} requires sasl.mechanism={_BY_TOKENS} and a SASL security.protocol"
                )
        elif name.startswith(("ssl.", "sasl.")) and name not in KNOWN:
            similar = ", ".join(sorted(known for known in KNOWN if known[:4] == name[:4]))
            raise SettingsError(f"Kafka property {name} is not supported. Remove it, or use one of {similar}.")
    return settings | _login(mechanism, properties) | tls.tls_settings(properties)


def login_modules(properties: Mapping[str, str]) -> list[str]:
    """Return the modules that Spark's workers import only for this connection's login."""
    modules = ["cryptography"] if tls.needs_cryptography(properties) else []
    if (login := kerberos.login_of(properties)) and login.keytab:
        modules.append("gssapi")
    if properties.get("sasl.mechanism") == _BY_TOKENS and isinstance(grant := _grant(properties), Callback):
        modules += cloud_tokens.MODULES.get(grant.path, [grant.module])
    return modules


def unfit_for_columnar(properties: Mapping[str, str]) -> str | None:
    """Which property the columnar source does not keep to, and why, in a line; None where it keeps to all.

    Of those that `client_settings` accepts, Java's client keeps to each. No server is asked.
    """
    if (login := kerberos.login_of(properties)) and not login.keytab:
        return "sasl.mechanism=GSSAPI uses the host's credentials, and the columnar source needs a keytab"
    lookup = properties.get("client.dns.lookup", _USUAL_LOOKUP)
    if lookup != _USUAL_LOOKUP:
        return f"client.dns.lookup={lookup} resolves canonical broker names, which the columnar source does not support"
    return None


def check_for_spark(properties: Mapping[str, str]) -> None:
    """SettingsError where Spark's Kafka source, which is Java's client, is not given what it logs in by."""
    if properties.get("sasl.mechanism") == _BY_TOKENS:
        raise SettingsError(
            f"Spark's Kafka source cannot use {_BY_TOKENS}, because the JVM neither calls {CALLBACK} nor allows token "
            "URLs by default. Remove reader and client.dns.lookup to use the columnar source."
        )
    # Java has no properties for a pair of files, and Spark does not redact an inline key.
    for name in (tls.KEY_FILE, tls.KEY_TEXT):
        if name in properties:
            raise SettingsError(
                f"Spark's Kafka source cannot use {name}. Put the key and certificate in one PEM or PKCS12 file, and "
                f"set {tls.KEYSTORE} and ssl.keystore.type."
            )


def _login(mechanism: str, properties: Mapping[str, str]) -> dict[str, object]:
    """What a mechanism needs of the properties besides its name; SettingsError, which shows no secret."""
    config = properties.get(_LOGIN)
    if mechanism == _BY_TOKENS:
        # Not where DAGs are parsed, which look at properties too.
        from ratchet.source.token_provider import Tokens

        return {"sasl_oauth_token_provider": Tokens(_grant(properties))}
    if login := kerberos.login_of(properties):
        from ratchet.source.kerberos_sasl import kerberos_settings

        return kerberos_settings(login)
    return _jaas(config) if config is not None else {}


def _grant(properties: Mapping[str, str]) -> tokens.Grant | Callback:
    config = properties.get(_LOGIN, "OAuthBearerLoginModule")
    if "OAuthBearerLoginModule" not in config:
        raise SettingsError(
            "Kafka property sasl.jaas.config is invalid for sasl.mechanism=OAUTHBEARER; remove it, or "
            'write …OAuthBearerLoginModule required clientId="…" clientSecret="…";'
        )
    options = jaas.parse_options(config)
    others = options.keys() - tokens.JAAS_OPTIONS
    jaas.reject_options(config, (name for name in others if not name.startswith("extension_")))
    return callback_of(properties, options) or tokens.grant(properties, options)


def _jaas(config: str) -> dict[str, object]:
    """User and password of a plain or SCRAM login; SettingsError (which never shows them) for another."""
    said = jaas.parse_options(config)
    if not any(login in config for login in _JAAS_LOGINS) or not {"username", "password"} <= said.keys():
        raise SettingsError(
            "Kafka property sasl.jaas.config is invalid; "
            'write …PlainLoginModule (or ScramLoginModule) required username="…" password="…";'
        )
    if said.get("tokenauth", "").lower() == "true":
        jaas.reject_options(config, ["tokenauth"])
    return {"sasl_plain_username": said["username"], "sasl_plain_password": said["password"]}
