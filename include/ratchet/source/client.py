"""A kafka-python admin client that connects lazily and reconnects during a failover."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Self, TypeVar, cast

import kafka.errors as client_errors
from kafka import KafkaAdminClient
from kafka.net.manager import KafkaConnectionManager
from kafka.net.selector import NetworkSelector
from tenacity import Retrying, retry_if_exception, stop_after_delay, wait_fixed

from ratchet.errors import BrokerUnreachable, NotGranted, SettingsError
from ratchet.source.properties import client_settings
from ratchet.source.tls import certificate_rejection
from ratchet.source.token_provider import Tokens, user_of

TIMEOUT_MS = 10_000
"""The timeout for bootstrapping and for each request."""
TAKEOVER_SECONDS = 20
"""How long to retry while a partition has no leader. Kafka detects an unresponsive broker after 9 seconds."""
_LOGIN_LOGGERS = ("kafka.admin.client", "kafka.net.connection", "kafka.protocol.parser")
"""Their debug messages contain passwords, tokens and tickets."""

T = TypeVar("T")


class Client:
    """A connection to a Kafka cluster. Use it as a context manager.

    `properties` are Java-style client properties.
    """

    def __init__(self, properties: dict[str, str]):
        self._properties = properties
        self._settings = client_settings(properties)
        self._admin: KafkaAdminClient | None = None
        if "sasl_mechanism" in self._settings:
            for name in _LOGIN_LOGGERS:
                logging.getLogger(name).addFilter(_is_above_debug)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection if it is open."""
        if self._admin is not None:
            self._admin.close()
            self._admin = None

    @property
    def servers(self) -> str:
        """The bootstrap servers, separated by commas."""
        return ",".join(cast("list[str]", self._settings["bootstrap_servers"]))

    @property
    def admin(self) -> KafkaAdminClient:
        """The underlying admin client, for requests that this class does not wrap."""
        return self._admin or self._with_retries(self._open)

    def _open(self) -> KafkaAdminClient:
        if self._admin is None:
            self._try_login()
            self._admin = KafkaAdminClient(
                **self._settings,
                request_timeout_ms=TIMEOUT_MS,
                bootstrap_timeout_ms=TIMEOUT_MS,  # pyright: ignore[reportCallIssue]: outdated stubs
            )
        return self._admin

    def _try_login(self) -> None:
        """Raise SettingsError if a broker is not trusted or authentication fails.

        kafka-python would keep retrying, which can lock the account, and then report only a timeout.
        """
        if self._settings.get("security_protocol", "PLAINTEXT") == "PLAINTEXT":
            return
        tokens = self._settings.get("sasl_oauth_token_provider")
        if isinstance(tokens, Tokens):
            # Fetch a token now, because kafka-python would hide the error.
            tokens.token()
        net = NetworkSelector()
        manager = KafkaConnectionManager(net, **self._settings)

        async def connect() -> str | None:
            failure = None
            for broker in manager.cluster.bootstrap_brokers():  # pyright: ignore[reportAttributeAccessIssue]: outdated stubs
                connection = manager.get_connection(broker.node_id, timeout_ms=TIMEOUT_MS)
                try:
                    await connection
                    return None
                except client_errors.KafkaError as error:
                    if reason := certificate_rejection(error):
                        return reason
                    if "Handshake failed" in str(error):
                        return str(error).rpartition("KafkaConnectionError: ")[2]
                    if connection.broker_version is not None:
                        # The broker's message is lost, because the client discards data that arrives with EOF.
                        failure = "the broker closed the connection during authentication"
            return failure

        try:
            failure = net.run(connect)
        finally:
            manager.close()
            net.close()
        if failure:
            mechanism, user = self._settings.get("sasl_mechanism"), user_of(self._settings)
            raise SettingsError(
                f"cannot connect to Kafka at {self.servers}: {failure}. Check security.protocol, "
                f"ssl.truststore.location ({self._settings.get('ssl_cafile', 'not set')}), sasl.mechanism "
                f"({mechanism or 'not set'}) and sasl.jaas.config (user {user or 'not set'})."
            )

    def versions(self) -> dict[int, tuple[int, ...]]:
        """Return the Kafka version of each unfenced broker, as inferred from its protocol versions."""

        def request() -> dict[int, tuple[int, ...]]:
            admin = self._open()
            # kafka-python's describe_cluster raises KeyError for brokers before Kafka 3.7.
            metadata = admin._manager.run(admin._get_cluster_metadata, [])  # pyright: ignore[reportAttributeAccessIssue]: outdated stubs
            nodes = [broker["node_id"] for broker in metadata["brokers"]]
            return {node: tuple(admin.get_broker_version_data(node).broker_version) for node in nodes}  # pyright: ignore[reportAttributeAccessIssue]: outdated stubs

        return self._with_retries(request)

    def _not_granted(self, privilege: str, reason: str) -> NotGranted:
        """Return the error for a missing privilege, such as `READ on topic 'orders'`."""
        user = user_of(self._settings)
        principal = f"user {user}" if user else "this connection's user"
        return NotGranted(
            f"Kafka at {self.servers} does not grant {principal} {privilege} ({reason}). Grant the privilege, or "
            "correct the connection."
        )

    def _with_retries(self, request: Callable[[], T], privilege: str = "DESCRIBE on the cluster") -> T:
        """Return the result of `request`, retrying on a new connection during a failover.

        `privilege` is named in the error if authorization fails.
        """
        retrying = Retrying(
            retry=retry_if_exception(_is_transient),
            stop=stop_after_delay(TAKEOVER_SECONDS),
            wait=wait_fixed(0.2),
            before_sleep=lambda _: self.close(),
            reraise=True,
        )
        try:
            return retrying(request)
        except client_errors.AuthorizationError as error:
            raise self._not_granted(privilege, type(error).__name__) from error
        except (client_errors.KafkaError, OSError) as error:
            raise BrokerUnreachable(
                f"Kafka at {self.servers} is unreachable ({type(error).__name__}: {error}). Check that it is running "
                "and that bootstrap.servers and the security properties are correct."
            ) from error


def _is_above_debug(record: logging.LogRecord) -> bool:
    return record.levelno > logging.DEBUG


def _is_transient(error: BaseException) -> bool:
    """Return whether a retry may succeed soon. Timeouts are not retried, because they have already waited."""
    timeouts = client_errors.KafkaTimeoutError, client_errors.RequestTimedOutError
    # The leader joined after the client fetched the broker list, and a new connection will discover it.
    if isinstance(error, client_errors.UnknownBrokerIdError):  # pyright: ignore[reportAttributeAccessIssue]: outdated stubs
        return True
    return isinstance(error, client_errors.KafkaError) and error.retriable and not isinstance(error, timeouts)
