"""Estimates the size of records from one small fetch, without loading the compiled decoder."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import pyarrow as pa

from ratchet.errors import RatchetError
from ratchet.ledger.work import OffsetRange
from ratchet.source.fetch.aborted import Aborted, committed
from ratchet.source.fetch.batches import CODEC, Frames
from ratchet.source.fetch.codec import Scratch, Undecodable
from ratchet.source.fetch.reader import ColumnarSource
from ratchet.source.offsets import TopicOffsets
from ratchet.source.port import Origin
from ratchet.spec.source import Topic

_FETCH_BYTES = 256 * 2**10
_SAMPLE_BYTES = 2**20


def record_size(topic: Topic, kafka: Mapping[str, str], offsets: TopicOffsets, waiting: OffsetRange) -> int | None:
    """Return the mean decompressed bytes of the range's first records, or None if the columnar source cannot read them.

    Errors are left for the job that reads the range to report.
    """
    origins = {name: Origin(0, topic_id, topic.compacted) for name, topic_id in offsets.topics.ids.items()}
    try:
        source = ColumnarSource(kafka, origins, fetch_bytes=_FETCH_BYTES)
        with source.read([waiting], _SizeDecoder(topic.limits.batch_bytes)) as reading:
            return next((batch["bytes"][0].as_py() for batch in reading), None)
    except (RatchetError, Undecodable):
        return None


class _SizeDecoder:
    """Yields the mean record size of a fetch instead of its records."""

    def __init__(self, batch_bytes: int):
        self._scratch = Scratch(limit=batch_bytes)

    def decode(
        self, frames: Frames, aborted: Aborted, lo: int, hi: int, source: int, partition: int
    ) -> Iterator[pa.RecordBatch]:
        size = records = 0
        starts, ends = frames.payloads
        for index in committed(frames, aborted).nonzero()[0]:
            start, end = int(starts[index]), int(ends[index])
            if codec := int(frames.attributes[index] & CODEC):
                start, end = self._scratch.add(codec, memoryview(frames.records)[start:end])
            size, records = size + end - start, records + int(frames.headers["count"][index])
            if size >= _SAMPLE_BYTES:
                break
        if records > 0:
            yield pa.record_batch({"bytes": [size // records]})
