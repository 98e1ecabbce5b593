"""A blocking connection to one broker, for Metadata, ListOffsets and Fetch requests.

This module isolates the fetch path from kafka-python's protocol and SASL classes, which are partly private. It returns
only plain values.
"""

from __future__ import annotations

import io
import socket
import ssl
import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Any, ClassVar, NamedTuple, cast
from uuid import UUID

import numpy as np
from kafka.errors import KafkaError, for_code
from kafka.net.sasl import get_sasl_mechanism
from kafka.protocol.consumer import FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse
from kafka.protocol.metadata import (
    ApiVersionsRequest,  # pyright: ignore[reportAttributeAccessIssue]: outdated stubs
    ApiVersionsResponse,  # pyright: ignore[reportAttributeAccessIssue]: outdated stubs
    MetadataRequest,
    MetadataResponse,
)
from kafka.protocol.sasl import (
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
    SaslHandshakeRequest,
    SaslHandshakeResponse,
)

from ratchet.errors import SettingsError
from ratchet.source.tls import certificate_rejection
from ratchet.source.token_provider import user_of

CONNECT_SECONDS = 5
"""The timeout of a connection attempt."""
ANSWER_SECONDS = 10
"""How long a broker may stay silent while a response is pending."""
WAIT_MS = 500
"""How long a broker may delay an empty fetch response to wait for records."""
MAX_RESPONSE_BYTES = 2**30
"""A larger declared size means that the data is not a Kafka response."""

_SEND_BYTES = 64 << 10
"""The socket's timeout covers a whole call, so a large request is sent in pieces of this size."""
_TOPIC_IDS_SINCE = 13
_EARLIEST, _MAX_TIMESTAMP = -2, -3
_MAX_TIMESTAMP_SINCE = 7
_READ_COMMITTED = 1
_NO_TOPIC_ID = UUID(int=0)

OK, OUT_OF_RANGE, CORRUPT, UNKNOWN_TOPIC, INVALID_TOPIC, NOT_ALLOWED = 0, 1, 2, 3, 17, 29
"""The Kafka error codes with specific handling. All others are treated as transient."""


class ConnectionLost(Exception):
    """The connection failed or could not be opened. A new one may succeed."""


class Address(NamedTuple):
    """A broker's host and port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


@dataclass(frozen=True)
class TopicMetadata:
    """A topic's metadata: an error code, its id if the brokers support ids, and each partition's leader."""

    error: int
    topic_id: UUID | None
    leaders: dict[int, int]


@dataclass(frozen=True)
class ClusterMetadata:
    """The brokers and topics in a metadata response."""

    brokers: dict[int, Address]
    topics: dict[str, TopicMetadata]


@dataclass(frozen=True)
class FetchTarget:
    """One partition of a fetch request."""

    topic: str
    topic_id: UUID | None
    partition: int
    position: int
    size: int


@dataclass(frozen=True)
class Fetched:
    """One partition of a fetch response. `records` holds record batches, of which the last may be truncated."""

    topic: str
    partition: int
    error: int
    log_start: int
    last_stable: int
    aborted: tuple[tuple[int, int], ...]
    records: bytes


@dataclass(frozen=True)
class FetchResult:
    """A fetch response. If the client is `throttled` for some seconds, partitions may be omitted."""

    throttled: float
    partitions: list[Fetched]


def error_name(code: int) -> str:
    """Return the name and number of a Kafka error code."""
    return f"{for_code(code).__name__} ({code})"


class Connection:
    """An authenticated connection with at most one request in flight.

    `settings` are keyword arguments of kafka-python's clients. Raises SettingsError if the broker is not trusted or
    authentication fails, and ConnectionLost for transient failures.
    """

    _HIGHEST: ClassVar = {FetchRequest: 13, MetadataRequest: 12, ListOffsetsRequest: 7, SaslHandshakeRequest: 1}
    """The versions that this class was written for; SaslAuthenticate follows the mechanism's handshake."""

    def __init__(self, address: Address, settings: Mapping[str, Any]):
        self.address = address
        self._settings = settings
        self._client_id = str(settings.get("client_id", "ratchet"))
        self._correlation = 0
        self._pending: tuple[Any, int] | None = None
        self._names: dict[UUID, str] = {}
        self._versions: dict[int, tuple[int, int]] = {}
        self._socket = self._connect()
        try:
            self._log_in()
        except BaseException as error:
            self.close()
            if isinstance(error, ConnectionLost) and (reason := certificate_rejection(error)):
                raise self._settings_error(reason) from error
            raise

    def fileno(self) -> int:
        """Return the descriptor for `select`, which is reliable because no response data is read ahead."""
        return self._socket.fileno()

    def close(self) -> None:
        """Close the socket if it is open."""
        self._socket.close()

    # Kafka APIs

    def layout(self, topics: Sequence[str]) -> ClusterMetadata:
        """Fetch the metadata of the brokers and these topics."""
        requested = [MetadataRequest.MetadataRequestTopic(name=name) for name in topics]
        response: Any = self._ask(
            MetadataRequest(topics=requested, allow_auto_topic_creation=False), MetadataRequest, MetadataResponse
        )
        return ClusterMetadata(
            {b.node_id: Address(b.host, b.port) for b in response.brokers},
            {
                t.name: TopicMetadata(
                    t.error_code,
                    t.topic_id if t.topic_id and t.topic_id != _NO_TOPIC_ID else None,
                    {p.partition_index: p.leader_id for p in t.partitions if p.leader_id >= 0},
                )
                for t in response.topics
            },
        )

    def log_start(self, topic: str, partition: int) -> int | None:
        """Return the log start offset, or None if the broker reports an error."""
        result = self._list_offset(topic, partition, _EARLIEST)
        return None if result.error_code else result.offset

    def newest_record(self, topic: str, partition: int) -> int | None:
        """Return the offset of the record with the highest timestamp, or None if the broker names none.

        A broker before Kafka 3.0 can only name its first record.
        """
        is_supported = self._version(ListOffsetsRequest) >= _MAX_TIMESTAMP_SINCE
        result = self._list_offset(topic, partition, _MAX_TIMESTAMP if is_supported else 0)
        if result.error_code:
            raise ConnectionLost(f"{self.address} rejected the request: {error_name(result.error_code)}")
        return result.offset if result.timestamp >= 0 else None

    def _list_offset(self, topic: str, partition: int, timestamp: int) -> Any:
        requested = ListOffsetsRequest.ListOffsetsTopic.ListOffsetsPartition(
            partition_index=partition, current_leader_epoch=-1, timestamp=timestamp
        )
        request = ListOffsetsRequest(
            replica_id=-1,
            isolation_level=_READ_COMMITTED,
            topics=[ListOffsetsRequest.ListOffsetsTopic(name=topic, partitions=[requested])],
        )
        response: Any = self._ask(request, ListOffsetsRequest, ListOffsetsResponse)
        (result,) = response.topics[0].partitions
        return result

    def fetch(self, wanted: Sequence[FetchTarget], size: int) -> None:
        """Send a fetch for at most `size` bytes in total. The first batch is returned even if it is larger."""
        version = self._version(FetchRequest)
        by_id = version >= _TOPIC_IDS_SINCE and all(piece.topic_id for piece in wanted)
        if not by_id:
            version = min(version, _TOPIC_IDS_SINCE - 1)
        self._names = {piece.topic_id: piece.topic for piece in wanted if piece.topic_id}
        topics: list[Any] = []
        # Brokers fill a response in request order, so keep that order even if it repeats a topic.
        for (topic, topic_id), pieces in groupby(wanted, lambda piece: (piece.topic, piece.topic_id)):
            partitions = [
                FetchRequest.FetchTopic.FetchPartition(
                    partition=piece.partition,
                    current_leader_epoch=-1,
                    fetch_offset=piece.position,
                    last_fetched_epoch=-1,
                    log_start_offset=-1,
                    partition_max_bytes=piece.size,
                )
                for piece in pieces
            ]
            names: dict[str, Any] = {"topic_id": topic_id} if by_id else {"topic": topic}
            topics.append(FetchRequest.FetchTopic(**names, partitions=partitions))
        request = FetchRequest(
            replica_id=-1,
            max_wait_ms=WAIT_MS,
            min_bytes=1,
            max_bytes=size,
            isolation_level=_READ_COMMITTED,
            session_id=0,
            session_epoch=-1,
            topics=topics,
            forgotten_topics_data=[],
            rack_id="",
        )
        self._send(request, version, FetchResponse)

    def fetched(self) -> FetchResult:
        """Wait for the response to `fetch`."""
        response: Any = self._receive()
        if response.error_code:
            raise ConnectionLost(f"{self.address} rejected the request: {error_name(response.error_code)}")
        partitions = [
            Fetched(
                self._names[topic.topic_id] if topic.topic_id in self._names and not topic.topic else topic.topic,
                part.partition_index,
                part.error_code,
                part.log_start_offset,
                part.last_stable_offset,
                tuple((a.producer_id, a.first_offset) for a in part.aborted_transactions or ()),
                part.records or b"",
            )
            for topic in response.responses
            for part in topic.partitions
        ]
        return FetchResult(response.throttle_time_ms / 1000, partitions)

    # Connecting and authenticating

    def _connect(self) -> socket.socket:
        context = self._settings.get("ssl_context")
        try:
            plain = socket.create_connection(self.address, CONNECT_SECONDS)
        except OSError as error:
            raise ConnectionLost(f"{self.address}: {error}") from error
        try:
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            plain.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            plain.settimeout(ANSWER_SECONDS)
            return context.wrap_socket(plain, server_hostname=self.address.host.rstrip(".")) if context else plain
        except (ssl.SSLEOFError, ssl.SSLZeroReturnError, ssl.SSLSyscallError) as error:
            plain.close()
            raise ConnectionLost(f"{self.address}: the connection closed during the TLS handshake: {error}") from error
        except ssl.SSLError as error:
            plain.close()
            raise self._settings_error(str(error)) from error
        except OSError as error:
            plain.close()
            raise ConnectionLost(f"{self.address}: {error}") from error

    def _log_in(self) -> None:
        versions: Any = self._exchange(ApiVersionsRequest(), 0, ApiVersionsResponse)
        self._versions = {api.api_key: (api.min_version, api.max_version) for api in versions.api_keys}
        mechanism_name = str(self._settings.get("sasl_mechanism") or "")
        if not str(self._settings.get("security_protocol", "")).startswith("SASL_"):
            return
        response: Any = self._ask(
            SaslHandshakeRequest(mechanism=mechanism_name), SaslHandshakeRequest, SaslHandshakeResponse
        )
        if response.error_code:
            offered = ", ".join(response.mechanisms)
            raise self._settings_error(f"the broker supports only these SASL mechanisms: {offered}")
        try:
            mechanism: Any = get_sasl_mechanism(mechanism_name)(host=self.address.host, **self._settings)
        except (KeyError, KafkaError) as error:
            raise self._settings_error(f"sasl.mechanism {mechanism_name or 'is not set'}: {error}") from error
        while not mechanism.is_done():
            request = SaslAuthenticateRequest(mechanism.auth_bytes())
            response = self._exchange(request, 0, SaslAuthenticateResponse)
            if response.error_code:
                raise self._settings_error(response.error_message or error_name(response.error_code))
            try:
                mechanism.receive(response.auth_bytes)
            except (ValueError, KeyError) as error:
                raise self._settings_error(f"invalid authentication response from the broker: {error}") from error
        if not mechanism.is_authenticated():
            raise self._settings_error("authentication failed")

    def _settings_error(self, reason: str) -> SettingsError:
        truststore = self._settings.get("ssl_cafile", "not set")
        mechanism, user = self._settings.get("sasl_mechanism"), user_of(self._settings)
        return SettingsError(
            f"cannot connect to Kafka at {self.address}: {reason}. Check security.protocol, ssl.truststore.location "
            f"({truststore}), sasl.mechanism ({mechanism or 'not set'}) and sasl.jaas.config (user "
            f"{user or 'not set'})."
        )

    # Requests and responses

    def _version(self, request: Any) -> int:
        lowest, highest = self._versions.get(request.API_KEY, (0, -1))
        version = min(highest, self._HIGHEST[request])
        if version < lowest:
            raise SettingsError(
                f"the broker at {self.address} supports {request.__name__} versions {lowest} to {highest}, but this "
                f"client supports at most version {self._HIGHEST[request]}. Kafka 2.1 and later are supported."
            )
        return version

    def _ask(self, request: Any, kind: Any, response_type: Any) -> Any:
        return self._exchange(request, self._version(kind), response_type)

    def _exchange(self, request: Any, version: int, response_type: Any) -> Any:
        self._send(request, version, response_type)
        return self._receive()

    def _send(self, request: Any, version: int, response_type: Any) -> None:
        if self._pending is not None:
            raise RuntimeError("a response is still pending")
        self._correlation += 1
        request.API_VERSION = version
        request.with_header(correlation_id=self._correlation, client_id=self._client_id)
        encoded = memoryview(request.encode(framed=True, header=True))
        try:
            for start in range(0, len(encoded), _SEND_BYTES):
                self._socket.sendall(encoded[start : start + _SEND_BYTES])
        except OSError as error:
            raise ConnectionLost(f"{self.address}: {error}") from error
        self._pending = response_type, version

    def _receive(self) -> Any:
        if self._pending is None:
            raise RuntimeError("no response is pending")
        (response_type, version), self._pending = self._pending, None
        size = int.from_bytes(self._read(4), "big", signed=True)
        if not 0 < size <= MAX_RESPONSE_BYTES:
            raise ConnectionLost(f"{self.address}: invalid Kafka response size of {size:,} bytes")
        content = self._read(size)
        try:
            head = io.BytesIO(content[:256])
            header = response_type.parse_header(head, version=version)
            if header.correlation_id != self._correlation:
                raise ConnectionLost(f"{self.address}: the response belongs to another request")
            return response_type.decode(content[head.tell() :], version=version)
        except (ValueError, IndexError, struct.error) as error:
            raise ConnectionLost(f"{self.address}: cannot decode the response: {error}") from error

    def _read(self, size: int) -> memoryview:
        buffer = memoryview(cast(Any, np.empty(size, np.uint8)))
        position = 0
        while position < size:
            try:
                received = self._socket.recv_into(buffer[position:])
            except OSError as error:
                raise ConnectionLost(f"{self.address}: {error or type(error).__name__}") from error
            if not received:
                raise ConnectionLost(f"{self.address}: the broker closed the connection")
            position += received
        return buffer
