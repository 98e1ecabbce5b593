"""The check that rows belong to their slice, for any number of topics."""

import random
import tracemalloc

import pyarrow as pa
import pytest

from ratchet import Append
from ratchet.errors import TransformError
from ratchet.ledger.topics import PER_TOPIC
from ratchet.ledger.work import OffsetRange
from ratchet.sinks.encoding.spans import outside_ranges
from ratchet.sinks.writer import check_own


def table(positions):
    schema = pa.schema([("_partition", pa.int32()), ("_offset", pa.int64())])
    return pa.Table.from_pylist([dict(zip(schema.names, each, strict=True)) for each in positions], schema)


def test_agrees_with_a_linear_search():
    rng = random.Random(1)
    numbers = [topic * PER_TOPIC + partition for topic in (0, 1, 20, 2000) for partition in (0, 3)]
    for _ in range(300):
        base = rng.choice([0, 2**62])
        ranges = [
            OffsetRange("t", number, base + start, base + start + rng.randrange(5))
            for number in rng.sample(numbers, rng.randrange(8))
            for start in rng.sample([0, 5], rng.randint(1, 2))
        ]
        positions = [
            (rng.choice([*numbers, None, -1]), rng.choice([*range(base - 1, base + 10), None]))
            for _ in range(rng.choice([0, 1, 40]))
        ]
        if rng.random() < 0.5:
            positions.sort(key=lambda each: -1 if each[0] is None else each[0])
        owned = {(r.partition, offset) for r in ranges for offset in range(r.from_offset, r.until_offset)}
        assert list(outside_ranges(*table(positions).columns, ranges)) == [each not in owned for each in positions]


def test_memory_does_not_grow_with_the_topic_number():
    number = 2 * PER_TOPIC
    sink, rows = Append("rows", columns="id int"), table([(number, 4), (number, 5)])
    rows["_offset"].to_numpy()
    tracemalloc.start()
    try:
        with pytest.raises(TransformError, match="offset 5 does not belong"):
            check_own(sink, rows, [OffsetRange("t", number, 0, 5)])
        assert tracemalloc.get_traced_memory()[1] < 1_000_000
    finally:
        tracemalloc.stop()
