"""A transactional producer based on librdkafka.

kafka-python's producer is ten times slower. When fenced, it also requests a new epoch and then reports an invalid
state, so fencing cannot be detected.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import inf
from time import monotonic

from confluent_kafka import KafkaError, KafkaException, Message, Producer, ThrottleEvent

from ratchet.destinations.kafka.config import PRODUCER_MAX_BYTES
from ratchet.destinations.port import no_answer
from ratchet.errors import DestinationRefused, SettingsError
from ratchet.source.properties import librdkafka_settings

TRANSACTION_SECONDS = 900
"""The transaction timeout, which is the maximum that brokers allow by default."""
ANSWER_SECONDS = 30
"""How long to wait for the brokers, which is enough for a failover."""
_QUEUE_BYTES = 16 << 20
"""The size of the client's queue, in addition to room for one record of the largest size."""
_REQUEST_SECONDS = 300
"""librdkafka's longest request timeout. Under a quota, a request waits for all earlier ones on its connection."""
_BATCH_BYTES = 1_000_000
"""The batch size per partition. A single record may exceed it."""
_SMALLEST, _LARGEST = 1_000, PRODUCER_MAX_BYTES
"""The range that librdkafka accepts for message.max.bytes."""

HEADER = "ratchet"
"""The only record header. Each additional one would add a sixth to the sending time."""

_FENCED = (
    KafkaError._FENCED,
    KafkaError.PRODUCER_FENCED,
    KafkaError.INVALID_PRODUCER_EPOCH,
    KafkaError.INVALID_PRODUCER_ID_MAPPING,
)
_TOO_LARGE = (KafkaError.MSG_SIZE_TOO_LARGE, KafkaError.RECORD_LIST_TOO_LARGE)
_REJECTED = (
    KafkaError.INVALID_RECORD,
    KafkaError._INVALID_DIFFERENT_RECORD,
    KafkaError.INVALID_TIMESTAMP,
    KafkaError.POLICY_VIOLATION,
    KafkaError.TOPIC_EXCEPTION,
    KafkaError.UNSUPPORTED_COMPRESSION_TYPE,
    KafkaError.UNSUPPORTED_FOR_MESSAGE_FORMAT,
)
_GONE = (KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError._UNKNOWN_TOPIC, KafkaError._UNKNOWN_PARTITION)


class ProducerFenced(Exception):
    """A newer producer has the transactional id, or the brokers ended the transaction.

    Nothing was changed, unless this interrupted the commit.
    """


class TransactionalProducer:
    """A producer that fences all earlier ones with the same transactional id.

    Methods raise ProducerFenced once it has been fenced itself, DestinationUnreachable if the brokers do not respond,
    and DestinationRefused if they reject a record. The producer is then unusable. `where` is the prefix of errors.
    """

    def __init__(self, properties: dict[str, str], transactional_id: str, where: str, topic: str, longest: int):
        """Connect and resolve earlier producers' open transactions. `longest` is the topic's size limit in bytes."""
        self._where, self._id = where, transactional_id
        self._began = monotonic()
        self._failed: KafkaException | None = None
        self._failed_at = ""
        self._last_error = ""
        self._throttled_until = 0.0
        self._heartbeat: Callable[[], None] | None = None
        try:
            self._producer = Producer(
                {
                    "socket.timeout.ms": min(_REQUEST_SECONDS, TRANSACTION_SECONDS) * 1000,
                    **librdkafka_settings(properties),
                    "transactional.id": transactional_id,
                    "transaction.timeout.ms": TRANSACTION_SECONDS * 1000,
                    # This includes time in the queue, so outages are detected by lack of progress instead.
                    "message.timeout.ms": TRANSACTION_SECONDS * 1000,
                    # The Java client's partitioner, so that keys land in the same partitions.
                    "partitioner": "murmur2_random",
                    "compression.type": "lz4",
                    "linger.ms": 20,
                    "message.max.bytes": max(min(longest, _LARGEST), _SMALLEST),
                    "batch.size": max(min(longest, _BATCH_BYTES), 1),
                    "queue.buffering.max.messages": 100_000,
                    "queue.buffering.max.kbytes": (_QUEUE_BYTES + min(longest, _LARGEST)) // 1024,
                    "delivery.report.only.error": True,
                    "on_delivery": self._on_delivery,
                    "error_cb": self._on_error,
                    "throttle_cb": self._on_throttle,
                    # Relevant errors are raised instead.
                    "log_level": 0,
                }
            )
        except KafkaException as error:
            raise SettingsError(f"{where}: {error.args[0].str()}") from None
        with self._translating_errors():
            # Until a broker is connected, the client looks for the coordinator only every half second. Two responses
            # ensure a connection.
            for _ in range(2):
                self._producer.list_topics(topic, ANSWER_SECONDS)
            self._producer.init_transactions(ANSWER_SECONDS)

    def begin(self, heartbeat: Callable[[], None] | None = None) -> None:
        """Begin a transaction. `heartbeat` is called at least once a second while it waits for deliveries."""
        self._failed, self._began, self._heartbeat = None, monotonic(), heartbeat
        with self._translating_errors():
            self._producer.begin_transaction()

    def send(self, topic: str, value: str | bytes | None, key: str | bytes | None, header: str) -> None:
        """Queue a record. A later call may report its failure."""
        produce, full_since = self._producer.produce, None
        while True:
            try:
                produce(topic, value, key, headers=[(HEADER, header)])
                return
            except BufferError:
                full_since = full_since or monotonic()
                with self._translating_errors():
                    self._producer.poll(0.01)
                    self._check()
                    self._keep_waiting(full_since)
            except KafkaException as error:
                self._failed, self._failed_at = error, f"the record of {header}"
                with self._translating_errors():
                    self._check()

    def look(self) -> None:
        """Raise if a delivery has failed."""
        with self._translating_errors():
            self._producer.poll(0)
            self._check()

    def put(self, topic: str, value: bytes, key: bytes) -> None:
        """Send one record to partition 0, and flush."""
        with self._translating_errors():
            self._producer.produce(topic, value, key, partition=0)
        self.flush()

    def flush(self) -> None:
        """Wait until the brokers have acknowledged all records."""
        with self._translating_errors():
            fewest, progress_at = inf, monotonic()
            while queued := self._producer.flush(1):
                if queued < fewest:
                    fewest, progress_at = queued, monotonic()
                self._keep_waiting(progress_at)
            self._check()

    def commit(self) -> None:
        """Commit. After DestinationUnreachable, the outcome is unknown until a new producer with this id starts."""
        with self._translating_errors():
            self._producer.commit_transaction(ANSWER_SECONDS)

    def abort(self) -> None:
        """Abort the transaction. If that fails, a later producer or the brokers will abort it."""
        try:
            self._producer.purge()
            self._producer.abort_transaction(ANSWER_SECONDS)
        except KafkaException:
            pass

    def close(self) -> None:
        """Close the connections. An open transaction stays open."""
        self._producer.purge()
        # Break the reference cycle through the callbacks, so that the client is freed now.
        del self._producer

    def _keep_waiting(self, progress_at: float) -> None:
        """Raise if deliveries have stopped for longer than a quota explains, or the transaction has run out of time."""
        deadline = max(progress_at, self._throttled_until) + ANSWER_SECONDS
        if monotonic() > min(deadline, self._began + TRANSACTION_SECONDS):
            raise self._failed or KafkaException(KafkaError(KafkaError._MSG_TIMED_OUT))
        if self._heartbeat is not None:
            self._heartbeat()

    def _on_throttle(self, event: ThrottleEvent) -> None:
        self._throttled_until = max(self._throttled_until, monotonic() + event.throttle_time)

    def _on_delivery(self, error: KafkaError, message: Message) -> None:
        if self._failed is None:
            self._failed = KafkaException(error)
            # Reports carry no headers, and a per-record callback would slow down every record.
            self._failed_at = f"a row of {len(message.value() or b''):,} bytes, or another in the same batch,"

    def _on_error(self, error: KafkaError) -> None:
        self._last_error = error.str()

    def _check(self) -> None:
        if self._failed is not None:
            raise self._failed

    @contextmanager
    def _translating_errors(self) -> Iterator[None]:
        try:
            yield
        except KafkaException as error:
            raise self._translate(error.args[0]) from error
        except SystemError as error:
            # The client raises SystemError for a fatal error during another call. That error is the cause, unless a
            # delivery report intervened.
            cause = error.__cause__.args[0] if isinstance(error.__cause__, KafkaException) else self._fatal_error()
            if cause is None:
                raise
            raise self._translate(cause) from error

    def _fatal_error(self) -> KafkaError | None:
        """Return the client's fatal error, or None if there is none or nothing to abort.

        Any call reports that error. An abort is used because it cannot publish anything.
        """
        try:
            self._producer.abort_transaction(ANSWER_SECONDS)
        except KafkaException as error:
            return None if error.args[0].code() == KafkaError._STATE else error.args[0]
        return None

    def _translate(self, error: KafkaError) -> Exception:
        code, message = error.code(), " ".join(error.str().split())
        if code in (KafkaError._STATE, KafkaError._FATAL, KafkaError._PURGE_QUEUE, KafkaError._PURGE_INFLIGHT):
            # A failed transaction cannot commit, and the attempt reports the original cause.
            try:
                self._producer.commit_transaction(ANSWER_SECONDS)
            except KafkaException as cause:
                code, message = cause.args[0].code(), " ".join(cause.args[0].str().split())
        took = monotonic() - self._began
        if code in (*_FENCED, KafkaError.INVALID_TXN_STATE, KafkaError._MSG_TIMED_OUT) and took >= TRANSACTION_SECONDS:
            return DestinationRefused(
                f"{self._where}: the delivery took {took:.0f} s, but Kafka aborts a transaction after "
                f"{TRANSACTION_SECONDS} s; nothing was sent. Lower max_records, and raise the producer_byte_rate quota "
                "if there is one."
            )
        if code in _FENCED:
            return ProducerFenced(message)
        if code == KafkaError.INVALID_TRANSACTION_TIMEOUT:
            return DestinationRefused(
                f"{self._where}: the brokers' transaction.max.timeout.ms is below the {TRANSACTION_SECONDS} s that a "
                "delivery may take. Raise it to its default, 900000."
            )
        if code in _TOO_LARGE:
            return DestinationRefused(
                f"{self._where}: {self._failed_at} exceeds the topic's max.message.bytes; nothing was sent. Raise that "
                "limit."
            )
        if code in _REJECTED:
            return DestinationRefused(
                f"{self._where}: the broker rejected a record ({message}), and nothing was sent. Check the topic's "
                "cleanup.policy (compaction needs keys), its timestamp limits and any validation on the broker."
            )
        if code in _GONE:
            return DestinationRefused(
                f"{self._where}: the topic or one of its partitions no longer exists; nothing was sent"
            )
        acl = {
            KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED: f"WRITE and DESCRIBE on transactional id {self._id!r}",
            KafkaError.TOPIC_AUTHORIZATION_FAILED: "WRITE on the topic and on ratchet_marks",
            KafkaError.CLUSTER_AUTHORIZATION_FAILED: "IDEMPOTENT_WRITE on the cluster",
        }.get(code)
        if acl is not None:
            return DestinationRefused(
                f"{self._where}: Kafka does not grant this connection's user {acl} ({error.name()}); nothing was sent. "
                "Grant it, or correct the connection."
            )
        reason = f"{message}: {self._last_error}" if self._last_error else message
        return no_answer(self._where, reason)
