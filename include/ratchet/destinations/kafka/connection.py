"""The requests of a transactional producer, on one connection to one broker."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from math import inf
from typing import ClassVar, NamedTuple

from kafka.errors import BrokerResponseError, OperationNotAttemptedError, for_code
from kafka.protocol.admin import (
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
)
from kafka.protocol.metadata import (
    CoordinatorType,  # pyright: ignore[reportAttributeAccessIssue]: outdated stubs
    FindCoordinatorRequest,  # pyright: ignore[reportAttributeAccessIssue]: outdated stubs
    FindCoordinatorResponse,  # pyright: ignore[reportAttributeAccessIssue]: outdated stubs
)
from kafka.protocol.producer import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    EndTxnRequest,
    EndTxnResponse,
    InitProducerIdRequest,
    InitProducerIdResponse,
    ProduceRequest,
    ProduceResponse,
)

from ratchet.destinations.kafka.batches import ProducerId
from ratchet.source.token_provider import user_of
from ratchet.source.wire import Address, Connection

REPLICATION_SECONDS = 10
"""How long a leader may wait for its replicas before it answers that the request has timed out."""
_ALL_REPLICAS = -1


class TopicPartition(NamedTuple):
    topic: str
    partition: int


@dataclass(frozen=True)
class Produced:
    """The response to a produce request. The broker accepts no other request for `throttled` seconds."""

    errors: dict[TopicPartition, BrokerResponseError | None]
    throttled: float


class ProducerConnection(Connection):
    """Methods raise ConnectionLost, or kafka-python's class for the error code in the response."""

    # Later versions belong to the transaction protocol in which the epoch changes with every transaction.
    _HIGHEST: ClassVar = Connection._HIGHEST | {
        ProduceRequest: 8,
        FindCoordinatorRequest: 2,
        InitProducerIdRequest: 1,
        AddPartitionsToTxnRequest: 2,
        EndTxnRequest: 2,
        DescribeClientQuotasRequest: 1,
    }

    def lowest_quota(self, *, of_any_user: bool) -> float:
        """Return the lowest producer_byte_rate of this client id and of the login's name, or else of any user.

        Kafka does not reveal the principal, which can differ from that name.
        """
        names = {"client-id": self._client_id} | ({} if of_any_user else {"user": user_of(self._settings)})
        request = DescribeClientQuotasRequest(components=[], strict=False)
        response = self._ask(request, DescribeClientQuotasRequest, DescribeClientQuotasResponse)
        _check(response.error_code)
        rates = (
            quota.value
            for entry in response.entries or ()
            if all(e.entity_type not in names or e.entity_name in (None, names[e.entity_type]) for e in entry.entity)
            for quota in entry.values
            if quota.key == "producer_byte_rate"
        )
        return min(rates, default=inf)

    def find_coordinator(self, transactional_id: str) -> Address:
        """Return the broker that manages the id's transactions."""
        request = FindCoordinatorRequest(key=transactional_id, key_type=CoordinatorType.TRANSACTION.value)
        response = self._ask(request, FindCoordinatorRequest, FindCoordinatorResponse)
        _check(response.error_code)
        return Address(response.host, response.port)

    def init_producer(self, transactional_id: str, timeout_seconds: int) -> ProducerId:
        """Fence the id's earlier producers and resolve their open transaction."""
        request = InitProducerIdRequest(
            transactional_id=transactional_id, transaction_timeout_ms=timeout_seconds * 1000
        )
        response = self._ask(request, InitProducerIdRequest, InitProducerIdResponse)
        _check(response.error_code)
        return ProducerId(response.producer_id, response.producer_epoch)

    def add_partitions(
        self, transactional_id: str, producer: ProducerId, topic: str, partitions: Collection[int]
    ) -> None:
        """Add partitions to the transaction, which opens it if they are the first."""
        request = AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=transactional_id,
            v3_and_below_producer_id=producer.id,
            v3_and_below_producer_epoch=producer.epoch,
            v3_and_below_topics=[
                AddPartitionsToTxnRequest.AddPartitionsToTxnTopic(name=topic, partitions=sorted(partitions))
            ],
        )
        (result,) = self._ask(
            request, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse
        ).results_by_topic_v3_and_below
        codes = [partition.partition_error_code for partition in result.results_by_partition]
        # One partition's error stops the others, so report that cause first.
        for code in sorted(codes, key=lambda code: code == OperationNotAttemptedError.errno):
            _check(code)

    def end_transaction(self, transactional_id: str, producer: ProducerId, *, commit: bool) -> None:
        """Commit or abort. Repeating the same request is harmless."""
        request = EndTxnRequest(
            transactional_id=transactional_id, producer_id=producer.id, producer_epoch=producer.epoch, committed=commit
        )
        _check(self._ask(request, EndTxnRequest, EndTxnResponse).error_code)

    def produce(self, transactional_id: str, batches: Mapping[TopicPartition, bytes]) -> None:
        """Send one batch for each partition, without waiting for the response."""
        topics: dict[str, list[ProduceRequest.TopicProduceData.PartitionProduceData]] = {}
        for (topic, partition), batch in batches.items():
            data = ProduceRequest.TopicProduceData.PartitionProduceData(index=partition, records=batch)
            topics.setdefault(topic, []).append(data)
        request = ProduceRequest(
            transactional_id=transactional_id,
            acks=_ALL_REPLICAS,
            timeout_ms=REPLICATION_SECONDS * 1000,
            topic_data=[ProduceRequest.TopicProduceData(name=name, partition_data=topics[name]) for name in topics],
        )
        self._send(request, self._version(ProduceRequest), ProduceResponse)

    def produced(self) -> Produced:
        """Wait for the response to `produce`."""
        response = self._receive()
        errors = {
            TopicPartition(topic.name, each.index): (
                for_code(each.error_code)(each.error_message or "") if each.error_code else None
            )
            for topic in response.responses
            for each in topic.partition_responses
        }
        return Produced(errors, response.throttle_time_ms / 1000)


def _check(error_code: int) -> None:
    if error_code:
        raise for_code(error_code)()
