"""Fills a topic of the embedded broker with whole record batches, without a Python call for each record."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import closing
from typing import cast

import numpy as np
import pyarrow as pa
from crc32c import crc32c

from ratchet.destinations.kafka.batches import Batch, ProducerId, batches_of
from ratchet.destinations.kafka.connection import ProducerConnection, TopicPartition
from ratchet.destinations.kafka.serializers import Records
from ratchet.source.kafka import Kafka
from ratchet.source.wire import Address

_BATCH_BYTES = 600_000
"""Before compression. librdkafka sends batches of about this size when it lingers for 100 ms."""
_CHECKSUM, _FLAGS, _TRANSACTIONAL = slice(17, 21), 22, 0x10


def send_batches(kafka: Mapping[str, str], topic: str, chunks: Iterable[tuple[np.ndarray, pa.Array]]) -> None:
    """Append each chunk's values to its partitions, compressed with lz4 and outside any transaction."""
    with Kafka(dict(kafka)) as client:
        # This waits until the partitions of a new topic have a leader.
        client.offsets(topic)
    host, port = kafka["bootstrap.servers"].rsplit(":", 1)
    with closing(ProducerConnection(Address(host, int(port)), {})) as connection:
        for partitions, values in chunks:
            nulls = pa.nulls(len(values), pa.large_binary())
            for batch in batches_of(Records(values.cast(nulls.type), nulls, nulls), partitions, _BATCH_BYTES):
                connection.produce(cast(str, None), {TopicPartition(topic, batch.partition): _seal(batch)})
                for error in filter(None, connection.produced().errors.values()):
                    raise error


def _seal(batch: Batch) -> bytes:
    sealed = bytearray(batch.seal(ProducerId(-1, -1), -1))
    sealed[_FLAGS] &= ~_TRANSACTIONAL
    sealed[_CHECKSUM] = crc32c(sealed[_CHECKSUM.stop :]).to_bytes(4, "big")
    return bytes(sealed)
