"""Delivers sealed batches to the leaders of their partitions, in order and with retries.

A partition has at most one batch in flight, and that batch stays first in its queue until it is acknowledged. A retry
repeats the same bytes, so the leader recognizes a duplicate by its sequence number.
"""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import dataclass
from selectors import EVENT_READ, DefaultSelector
from time import monotonic, sleep

from kafka.errors import BrokerResponseError, DuplicateSequenceNumberError

from ratchet.destinations.kafka.brokers import Brokers, is_transient
from ratchet.destinations.kafka.connection import REPLICATION_SECONDS, ProducerConnection, TopicPartition
from ratchet.source.wire import Address, ConnectionLost

_REQUEST_BYTES = 1 << 20
"""A request takes no further batch once it has this size."""
_RESPONSE_SECONDS = REPLICATION_SECONDS + 5
_BACKOFF_SECONDS = 0.1


class BatchRejected(Exception):
    """A leader has rejected a batch for good."""

    def __init__(self, error: BrokerResponseError, longest_value: int):
        self.error, self.longest_value = error, longest_value


@dataclass(frozen=True)
class _Sealed:
    data: bytes
    longest_value: int


@dataclass(frozen=True)
class _Request:
    partitions: list[TopicPartition]
    sent_at: float


class SendQueue:
    """Works only during calls of `advance` and `settle`, without a thread."""

    def __init__(self, brokers: Brokers, transactional_id: str):
        self._brokers, self._id = brokers, transactional_id
        self._queues: dict[TopicPartition, deque[_Sealed]] = {}
        self._connections: dict[Address, ProducerConnection] = {}
        self._in_flight: dict[Address, _Request] = {}
        self._paused_until: dict[Address, float] = {}
        self._in_doubt = Counter[TopicPartition]()
        """The copies of each partition's first batch that got no response, and that a broker may still append."""
        self.size = 0
        """The bytes that have not been acknowledged."""
        self.progress_at = 0.0
        """The time of the last acknowledgement, or the end of the throttling that a broker has announced."""
        self.last_error: Exception | None = None
        """The transient error since the last acknowledgement, if any."""

    def add(self, partition: TopicPartition, data: bytes, longest_value: int) -> None:
        """Queue a batch. `longest_value` describes it in errors."""
        self._queues.setdefault(partition, deque()).append(_Sealed(data, longest_value))
        self.size += len(data)

    def advance(self, seconds: float) -> None:
        """Wait up to `seconds` for a response, then send to every idle leader.

        Raises BatchRejected, or kafka-python's error if the topic's metadata is denied.
        """
        if self._in_flight:
            self._collect(seconds)
        elif seconds:
            sleep(_BACKOFF_SECONDS)
        self._dispatch()

    def settle(self) -> None:
        """Wait for the requests in flight, and drop all batches except those that a broker may still append."""
        while self._in_flight:
            try:
                self._collect(1)
            except BatchRejected:
                continue
        self._queues = {each: deque([queue[0]]) for each, queue in self._queues.items() if self._in_doubt[each]}
        self.size = sum(len(queue[0].data) for queue in self._queues.values())
        # An interrupt may have left a connection in the middle of a request.
        self.close()
        self._connections.clear()

    def close(self) -> None:
        """Close the connections to the leaders."""
        for connection in self._connections.values():
            connection.close()

    def _dispatch(self) -> None:
        try:
            requests = self._next_requests()
        except (ConnectionLost, BrokerResponseError) as error:
            if not is_transient(error):
                raise
            self._retry_later(error)
            return
        for address, batches in requests.items():
            try:
                if address not in self._connections:
                    self._connections[address] = self._brokers.connect(address)
                self._in_doubt.update(batches.keys())
                self._connections[address].produce(self._id, batches)
                self._in_flight[address] = _Request(list(batches), monotonic())
            except ConnectionLost as error:
                self._disconnect(address, error)

    def _next_requests(self) -> dict[Address, dict[TopicPartition, bytes]]:
        busy = {partition for request in self._in_flight.values() for partition in request.partitions}
        waiting = [partition for partition in self._queues if partition not in busy]
        leaders = {topic: self._brokers.leaders(topic) for topic in {partition.topic for partition in waiting}}
        requests: dict[Address, dict[TopicPartition, bytes]] = {}
        sizes: dict[Address, int] = {}
        for partition in waiting:
            leader = leaders[partition.topic].get(partition.partition)
            if leader is None:
                self._retry_later(ConnectionLost(f"partition {partition.partition} of {partition.topic} has no leader"))
                continue
            is_idle = leader not in self._in_flight and monotonic() >= self._paused_until.get(leader, 0)
            if is_idle and sizes.get(leader, 0) < _REQUEST_BYTES:
                data = self._queues[partition][0].data
                requests.setdefault(leader, {})[partition] = data
                sizes[leader] = sizes.get(leader, 0) + len(data)
        return requests

    def _collect(self, seconds: float) -> None:
        with DefaultSelector() as selector:
            for address in self._in_flight:
                selector.register(self._connections[address], EVENT_READ, address)
            answering = {key.data for key, _ in selector.select(seconds)}
        for address, request in list(self._in_flight.items()):
            if address in answering:
                self._receive(address)
            elif monotonic() > request.sent_at + _RESPONSE_SECONDS:
                self._disconnect(address, ConnectionLost(f"{address}: no response for {_RESPONSE_SECONDS} s"))

    def _receive(self, address: Address) -> None:
        request = self._in_flight.pop(address)
        try:
            response = self._connections[address].produced()
        except ConnectionLost as error:
            self._disconnect(address, error)
            return
        self._in_doubt.subtract(request.partitions)
        if response.throttled:
            self._paused_until[address] = monotonic() + response.throttled
            self.progress_at = max(self.progress_at, self._paused_until[address])
        for partition in request.partitions:
            error = response.errors[partition]
            if error is None or isinstance(error, DuplicateSequenceNumberError):
                self._acknowledge(partition)
            elif is_transient(error):
                self._retry_later(error, address)
            else:
                del self._in_doubt[partition]
                raise BatchRejected(error, self._queues[partition][0].longest_value)

    def _acknowledge(self, partition: TopicPartition) -> None:
        del self._in_doubt[partition]
        # Moving the partition to the end gives the others their turn in the next request.
        queue = self._queues.pop(partition)
        self.size -= len(queue.popleft().data)
        if queue:
            self._queues[partition] = queue
        self.progress_at, self.last_error = max(self.progress_at, monotonic()), None

    def _disconnect(self, address: Address, error: ConnectionLost) -> None:
        self._in_flight.pop(address, None)
        if connection := self._connections.pop(address, None):
            connection.close()
        self._brokers.report_failure(address)
        self._retry_later(error, address)

    def _retry_later(self, error: Exception, address: Address | None = None) -> None:
        self.last_error = error
        self._brokers.forget()
        if address is not None:
            self._paused_until[address] = max(self._paused_until.get(address, 0), monotonic() + _BACKOFF_SECONDS)
