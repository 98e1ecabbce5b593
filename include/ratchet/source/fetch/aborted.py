"""Filters out control batches and aborted transactions, as a read_committed consumer does."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import numpy.typing as npt

from ratchet.source.fetch.batches import CONTROL, TRANSACTIONAL, Frames

Aborted = Sequence[tuple[int, int]]
"""The producer id and first offset of each aborted transaction in a fetch response."""

_ABORT = 0


def committed(frames: Frames, aborted: Aborted) -> npt.NDArray[np.bool_]:
    """Return a mask of the batches with committed records, by the rules of Kafka's consumer. Raises BrokenBatch."""
    keep = (frames.attributes & CONTROL) == 0
    if not aborted:
        return keep
    upcoming = sorted(aborted, key=lambda transaction: transaction[1], reverse=True)
    aborting: set[int] = set()
    rows = zip(frames.attributes.tolist(), frames.headers["producer"].tolist(), frames.ends.tolist(), strict=True)
    for batch, (attributes, producer, end) in enumerate(rows):
        while upcoming and upcoming[-1][1] < end:
            aborting.add(upcoming.pop()[0])
        if attributes & CONTROL:
            if producer in aborting and _marker(frames, batch) == _ABORT:
                aborting.discard(producer)
        elif attributes & TRANSACTIONAL and producer in aborting:
            keep[batch] = False
    return keep


def _marker(frames: Frames, batch: int) -> int | None:
    """Return the type of a control record, or None if compaction removed it. Markers are never compressed."""
    if not frames.headers["count"][batch]:
        return None
    position, end = (int(bounds[batch]) for bounds in frames.payloads)
    data = frames.records
    try:
        position = _after_varint(data, position) + 1
        for _ in range(3):
            position = _after_varint(data, position)
        if position + 4 > end:
            raise IndexError
    except IndexError:
        raise frames.place.broken(int(frames.bases[batch]), "its transaction marker cannot be read") from None
    return int.from_bytes(data[position + 2 : position + 4], "big")


def _after_varint(data: bytes, position: int) -> int:
    while data[position] & 0x80:
        position += 1
    return position + 1
