"""Reads the positions in the ledger's chunks of kept records, without ratchet's codec."""

from __future__ import annotations

import struct
from itertools import accumulate

import pyarrow as pa

CHUNKS = """
    select txid, partition, data, coalesce(writer = any(m.writers), false) as is_named,
        w.writer is not null or coalesce(p.partial->'contents'->'writers' @> to_jsonb(writer), false) as is_registered
    from ratchet.kept_chunks
    left join ratchet.kept_manifests m using (pipeline, txid)
    left join ratchet.writers w using (pipeline, txid, writer)
    left join ratchet.kept_copies p using (pipeline)
    order by txid, partition, first_offset
"""
"""A chunk that no manifest names must be registered, or cleanup could not find it."""
ERASURES = """
    select txid, part.key::int as partition, number::bigint as "offset",
        replay_step is not null and completed_at is not null as is_complete, completed_at is null as is_pending
    from ratchet.record_erasures, jsonb_each(offsets) part, jsonb_array_elements_text(part.value) number
"""


def positions_in(partition: int, data: bytes) -> list[tuple[int, int]]:
    """Decode the first section, which has the differences between offsets."""
    size, compressed = struct.unpack_from("<II", data, 1)
    section = pa.decompress(data[9 : 9 + compressed], size, "zstd", asbytes=True)
    return [(partition, offset) for offset in accumulate(struct.unpack(f"<{size // 8}q", section))]
