"""Validates the properties of a Kafka connection and translates them to the Java client's names.

Airflow's Kafka connections use librdkafka's names, and may hold settings for other consumers and producers.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from ratchet.errors import SettingsError
from ratchet.source import jaas, kerberos, tls, tokens
from ratchet.source.properties import KNOWN
from ratchet.values.ignored_settings import WARNINGS
from ratchet.values.login_settings import Login

TUNING = frozenset(
    {
        "check.crcs",
        "client.rack",
        "connections.max.idle.ms",
        "default.api.timeout.ms",
        "enable.metrics.push",
        "fetch.max.bytes",
        "fetch.max.wait.ms",
        "fetch.min.bytes",
        "max.partition.fetch.bytes",
        "max.poll.records",
        "metadata.max.age.ms",
        "metadata.recovery.rebootstrap.trigger.ms",
        "metadata.recovery.strategy",
        "receive.buffer.bytes",
        "reconnect.backoff.max.ms",
        "reconnect.backoff.ms",
        "request.timeout.ms",
        "retry.backoff.max.ms",
        "retry.backoff.ms",
        "send.buffer.bytes",
        "socket.connection.setup.timeout.max.ms",
        "socket.connection.setup.timeout.ms",
    }
)
"""Properties that affect how fast Spark's source reads, but not which records."""

IGNORED = frozenset(
    {
        # Consumer groups
        "allow.auto.create.topics",
        "auto.commit.interval.ms",
        "auto.offset.reset",
        "enable.auto.commit",
        "enable.auto.offset.store",
        "enable.partition.eof",
        "exclude.internal.topics",
        "group.id",
        "group.instance.id",
        "group.protocol",
        "group.remote.assignor",
        "heartbeat.interval.ms",
        "key.deserializer",
        "max.poll.interval.ms",
        "partition.assignment.strategy",
        "session.timeout.ms",
        "value.deserializer",
        # Producers
        "acks",
        "batch.size",
        "buffer.memory",
        "compression.type",
        "delivery.timeout.ms",
        "enable.idempotence",
        "key.serializer",
        "linger.ms",
        "max.block.ms",
        "max.in.flight.requests.per.connection",
        "max.request.size",
        "partitioner.class",
        "retries",
        "transaction.timeout.ms",
        "transactional.id",
        "value.serializer",
        # librdkafka internals
        "api.version.fallback.ms",
        "api.version.request",
        "broker.address.family",
        "broker.address.ttl",
        "coordinator.query.interval.ms",
        "debug",
        "error_cb",
        "fetch.error.backoff.ms",
        "fetch.message.max.bytes",
        "fetch.wait.max.ms",
        "log.connection.close",
        "log_level",
        "logger",
        "message.max.bytes",
        "on_commit",
        "on_delivery",
        "queued.max.messages.kbytes",
        "queued.min.messages",
        "receive.message.max.bytes",
        "socket.keepalive.enable",
        "socket.max.fails",
        "socket.nagle.disable",
        "socket.timeout.ms",
        "statistics.interval.ms",
        "stats_cb",
        "throttle_cb",
        "topic.metadata.refresh.interval.ms",
    }
)
"""Properties without effect, because the ledger tracks offsets instead of a consumer group."""

_JAVA_NAMES = {
    "metadata.broker.list": "bootstrap.servers",
    "sasl.mechanisms": "sasl.mechanism",
    "sasl.oauthbearer.client.id": tokens.CLIENT_ID,
    "sasl.oauthbearer.client.secret": tokens.CLIENT_SECRET,
    "ssl.ca.location": tls.TRUSTSTORE,
    "ssl.ca.pem": tls.CA_TEXT,
    "ssl.certificate.pem": tls.CHAIN_TEXT,
    "ssl.key.pem": tls.KEY_TEXT,
}
"""Maps librdkafka's property names to the Java client's."""

_FIXED_VALUES = {"sasl.oauthbearer.method": "oidc", "sasl.oauthbearer.grant.type": "client_credentials"}
"""Properties that are accepted only with the value that ratchet always uses."""

_UNSUPPORTED = {"interceptor.classes": "records are always read unmodified"}


@dataclass(frozen=True)
class KafkaConfig:
    """Properties under their Java names, and the names of the ignored ones."""

    properties: dict[str, str]
    ignored: tuple[str, ...]

    def __str__(self) -> str:
        return (
            f"ignored Kafka properties {', '.join(self.ignored)}: the ledger determines which offsets are read, so "
            "consumer group and producer settings do not apply"
        )


def configured(given: Mapping[str, str], where: str = "the Kafka connection") -> KafkaConfig:
    """Validate and translate connection properties. Raises SettingsError, which never quotes credentials.

    The accepted librdkafka forms include `metadata.broker.list`, `sasl.mechanisms`, `sasl.username`, `sasl.password`,
    `ssl.ca.location`, and `none` as `ssl.endpoint.identification.algorithm`.
    """
    properties: dict[str, str] = {}
    ignored: list[str] = []
    unknown: dict[str, str] = {}
    for name, value in given.items():
        if name in _UNSUPPORTED:
            raise SettingsError(f"Kafka property {name} is not supported; {_UNSUPPORTED[name]}")
        if name in IGNORED:
            ignored.append(name)
        elif name == "isolation.level":
            if value != "read_committed":
                _warn(where, name, "Remove it, because only committed records are read.")
        elif name == "sasl.oauthbearer.method" and value.lower() == "default" and "oauth_cb" in given:
            continue
        elif name in _FIXED_VALUES:
            if value.lower() != _FIXED_VALUES[name]:
                raise SettingsError(
                    f"Kafka property {name}={value} is not supported. Remove it, or set it to {_FIXED_VALUES[name]}."
                )
        elif name == "sasl.oauthbearer.extensions":
            if "sasl.jaas.config" in given:
                raise SettingsError(f"Kafka property {name} conflicts with sasl.jaas.config. Set only one of them.")
            properties["sasl.jaas.config"] = _oauth_jaas_config(value)
        elif name == "enable.ssl.certificate.verification":
            if value.lower() != "true":
                _warn(where, name, "Certificates are always verified. For a private CA, set ssl.ca.location.")
        elif name == "ssl.enabled.protocols" and value and not any(version in value for version in tls.VERSIONS):
            _warn(where, name, "Remove it, because TLSv1.2 or TLSv1.3 is always used.")
        elif name in TUNING | KNOWN | _JAVA_NAMES.keys() or name.startswith(("ssl.", "sasl.")):
            java = _JAVA_NAMES.get(name, name)
            if properties.get(java, value) != value:
                raise SettingsError(
                    f"Kafka property {java} is set twice, under its Java and librdkafka names. Remove one of them."
                )
            properties[java] = value
        else:
            unknown[name] = value
    if "ssl.ca.location" in given or tls.CA_TEXT in properties:
        properties.setdefault("ssl.truststore.type", "PEM")
    for name in ("security.protocol", "sasl.mechanism"):
        if name in properties:
            properties[name] = properties[name].upper()
    if properties.get("ssl.endpoint.identification.algorithm") == "none":
        properties["ssl.endpoint.identification.algorithm"] = ""
    properties = _with_kerberos(_with_login(properties))
    _check_unknown(where, unknown, properties)
    return KafkaConfig(properties, tuple(ignored))


def _warn(where: str, name: str, remedy: str) -> None:
    WARNINGS.add(f"{where}: Kafka property {name!r} is ignored", remedy)


def _check_unknown(where: str, unknown: Mapping[str, str], properties: Mapping[str, str]) -> None:
    """Warn about unknown properties. Raises SettingsError if the login is wrong or weaker without one."""
    layers = set(properties.get("security.protocol", "").split("_"))
    methods = ["sasl", properties.get("sasl.mechanism", "GSSAPI").lower()] if "SASL" in layers else []
    if properties.keys() & {tls.KEYSTORE, tls.KEY_FILE, tls.KEY_TEXT}:
        methods += ["cert", "tls"]
    user = jaas.parse_options(properties.get(jaas.PROPERTY, "")).get("username")
    login = Login(user=user, methods=methods, encrypted="SSL" in layers, verified=True)
    remedy = "Check the spelling or remove it from the connection."
    for name, value in unknown.items():
        # The value identifies a misspelled security.protocol.
        wanted = set(value.upper().split("_")) - {"PLAINTEXT"}
        is_weaker = wanted <= {"SASL", "SSL"} and not wanted <= layers
        is_for_registry = name.startswith(("schema.registry.", "basic.auth."))
        if not is_for_registry and (is_weaker or login.falls_short_of(name, value)):
            raise SettingsError(f"Unknown Kafka property {name}. {remedy}")
        _warn(where, name, remedy)


def _oauth_jaas_config(extensions: str) -> str:
    """Convert librdkafka's `name=value,name=value` OAuth extensions to a JAAS configuration."""
    options: dict[str, str] = {}
    for extension in extensions.split(","):
        name, separator, value = extension.partition("=")
        if not separator or not name.isalnum():
            raise SettingsError("Kafka property sasl.oauthbearer.extensions is invalid. Use the form name=value,…")
        options[f"extension_{name}"] = value
    return jaas.format_config("org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule", options)


def _with_login(properties: dict[str, str]) -> dict[str, str]:
    """Replace librdkafka's username and password properties with a JAAS configuration."""
    credentials = {name: properties.pop(name) for name in ("sasl.username", "sasl.password") if name in properties}
    if not credentials:
        return properties
    if "sasl.jaas.config" in properties:
        raise SettingsError(
            f"Kafka property {next(iter(credentials))} conflicts with sasl.jaas.config. Set only one of them."
        )
    for name in ("sasl.username", "sasl.password"):
        if name not in credentials:
            raise SettingsError(f"Kafka property {name} is missing. Set both sasl.username and sasl.password.")
    mechanism = properties.get("sasl.mechanism", "")
    if mechanism != "PLAIN" and not mechanism.startswith("SCRAM"):
        raise SettingsError(
            f"Kafka property sasl.mechanism is {mechanism or 'missing'}. With sasl.username and sasl.password, set it "
            "to PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512."
        )
    module = "plain.PlainLoginModule" if mechanism == "PLAIN" else "scram.ScramLoginModule"
    options = {name.removeprefix("sasl."): value for name, value in credentials.items()}
    return {**properties, jaas.PROPERTY: jaas.format_config(f"org.apache.kafka.common.security.{module}", options)}


def _with_kerberos(properties: dict[str, str]) -> dict[str, str]:
    """Replace librdkafka's keytab and principal properties with a JAAS configuration."""
    keytab, principal = properties.pop("sasl.kerberos.keytab", None), properties.pop("sasl.kerberos.principal", None)
    if keytab is not None or principal is not None:
        name = f"sasl.kerberos.{'principal' if keytab is None else 'keytab'}"
        if jaas.PROPERTY in properties:
            raise SettingsError(
                f"Kafka property {name} conflicts with sasl.jaas.config and sasl.username. Set only one."
            )
        if kerberos.login_of(properties) is None:
            raise SettingsError(f"Kafka property {name} requires sasl.mechanism=GSSAPI and a SASL security.protocol")
        if not principal or keytab == "":
            raise SettingsError(
                "The Kerberos login is incomplete. Set sasl.kerberos.keytab and sasl.kerberos.principal."
            )
        source = {"useKeyTab": "true", "storeKey": "true", "keyTab": keytab} if keytab else {"useTicketCache": "true"}
        properties[jaas.PROPERTY] = jaas.format_config(kerberos.MODULE, {**source, "principal": principal})
    if jaas.PROPERTY in properties and (login := kerberos.login_of(properties)):
        # The Java client has no default.
        properties[kerberos.SERVICE] = login.service
    return properties
