"""The size of the largest record batch that a topic accepts."""

from __future__ import annotations

from dataclasses import dataclass

from ratchet.destinations.kafka.config import PRODUCER_MAX_BYTES

MAX_MESSAGE_BYTES, SEGMENT_BYTES, COMPRESSION_TYPE = "max.message.bytes", "segment.bytes", "compression.type"
_CODEC_FRAMING = 32
"""More than the header and trailer of any codec."""
_BYTES_PER_ADDED_BYTE = {"gzip": 3_000, "lz4": 16_000, "snappy": 60, "zstd": 4_000}
"""Bounds the growth of data that does not compress. Only snappy cannot store such a block unchanged."""


@dataclass(frozen=True)
class SizeLimit:
    """A topic's settings. The broker compares a batch with both sizes after compressing it with the topic's codec."""

    max_message_bytes: int
    segment_bytes: int = PRODUCER_MAX_BYTES
    compression_type: str = "producer"

    @property
    def batch_bytes(self) -> int:
        """The uncompressed size up to which every batch fits, whatever it contains."""
        size = min(self.max_message_bytes, self.segment_bytes)
        if interval := _BYTES_PER_ADDED_BYTE.get(self.compression_type):
            size -= _CODEC_FRAMING + size // interval
        return min(size, PRODUCER_MAX_BYTES)

    @property
    def settings(self) -> str:
        """Names the settings that determine `batch_bytes`."""
        by_segment = self.segment_bytes < min(self.max_message_bytes, PRODUCER_MAX_BYTES)
        name = SEGMENT_BYTES if by_segment else MAX_MESSAGE_BYTES
        if self.compression_type in _BYTES_PER_ADDED_BYTE:
            return f"{name} with {COMPRESSION_TYPE}={self.compression_type}"
        return name
