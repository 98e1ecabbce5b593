"""Small batches are concatenated in order and within a memory bound."""

import random

import numpy as np
import pyarrow as pa

from ratchet.source.coalescing import TARGET_BYTES, coalesce


def batches_of(sizes):
    return [pa.record_batch({"n": np.full(size, number)}) for number, size in enumerate(sizes)]


def test_many_small_batches_become_one():
    assert [batch.num_rows for batch in coalesce(batches_of([5] * 400))] == [2000]
    assert list(coalesce([])) == []


def test_order_is_kept_and_large_batches_are_not_copied():
    given = batches_of(random.Random(3).choices([1, 900, TARGET_BYTES // 20, TARGET_BYTES // 8 + 1], k=40))
    result = list(coalesce(given))
    assert pa.Table.from_batches(result).equals(pa.Table.from_batches(given))
    assert [id(b) for b in result if b.nbytes > TARGET_BYTES] == [id(b) for b in given if b.nbytes > TARGET_BYTES]
