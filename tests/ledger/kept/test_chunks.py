"""Chunks return exactly the records that were written."""

from base64 import b64decode
from unittest.mock import patch

import pyarrow as pa
import pyarrow.compute as pc
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ratchet.ledger.records import kept
from ratchet.ledger.work import OffsetRange, divided
from ratchet.source.kept import codec, reader, writer
from ratchet.source.port import SCHEMA

BYTES = st.none() | st.binary(max_size=20)
HEADERS = st.none() | st.lists(st.tuples(st.text(max_size=4), BYTES), max_size=3)
RECORDS = st.tuples(st.integers(0, 2**63 - 1), st.integers(-(2**63), 2**63 - 1), BYTES, BYTES, HEADERS)


def batch(rows):
    """Build records from tuples of partition, offset, timestamp, key, value and headers."""
    return pa.RecordBatch.from_pylist([dict(zip(SCHEMA.names, (0, *row), strict=True)) for row in rows], SCHEMA)


@settings(max_examples=40, deadline=None)
@given(st.lists(RECORDS, min_size=3, max_size=20))
def test_round_trip_of_a_slice(records):
    rows = [(7, *record) for record in records]
    data = codec.encode(batch(rows)[1:-1])
    decoded = codec.decode(data, 7)
    decoded.validate(full=True)
    assert decoded.equals(batch(rows[1:-1]))
    assert data == codec.encode(batch(rows[1:-1])), "a chunk must hold no bytes of its neighbors"


def test_version_1_stays_readable():
    data = b64decode(
        "ARAAAAAZAAAAKLUv/SAQgQAABQAAAAAAAAAEAAAAAAAAABAAAAAZAAAAKLUv/SAQgQAA///////////pAwAAAAAAAAgAAAARAAAAKLUv/SAI"
        "QQAAAgAAAP////8IAAAAEQAAACi1L/0gCEEAAAEAAAD/////AQAAAAoAAAAotS/9IAEJAABrCAAAABEAAAAotS/9IAhBAAD/////BQAAAAUA"
        "AAAOAAAAKLUv/SAFKQAAdmFsdWUIAAAAEQAAACi1L/0gCEEAAAEAAAABAAAAAgAAAAsAAAAotS/9IAIRAABoaAgAAAARAAAAKLUv/SAIQQAA"
        "AQAAAP////8BAAAACgAAACi1L/0gAQkAAHg="
    )
    assert codec.decode(data, 2) == batch(
        [(2, 5, -1, b"k", None, [("h", b"x"), ("h", None)]), (2, 9, 1000, None, b"value", None)]
    )
    with pytest.raises(ValueError, match="format version 9"):
        codec.decode(b"\x09" + data[1:], 2)


def test_each_chunk_is_read_by_one_part(ledger, monkeypatch):
    monkeypatch.setattr(writer, "CHUNK_BYTES", 300)
    rows = [(p, n, n, None, b"v", None) for p in (0, 1) for n in range(0, 60, 2)]
    ranges = [OffsetRange("t", 0, 3, 17), OffsetRange("t", 0, 19, 60), OffsetRange("t", 1, 0, 31)]
    expected = [
        row for row in rows if any(r.partition == row[0] and r.from_offset <= row[1] < r.until_offset for r in ranges)
    ]
    with ledger.begin() as conn:
        manifest = writer.write(conn, "a", 1, [batch(rows)])
        for size in (5, 37):
            with patch.object(kept, "read", wraps=kept.read) as read:
                batches = [each for part in divided(ranges, size) for each in reader.read(conn, manifest, ranges, part)]
            assert pa.concat_batches(batches) == batch(expected)
            assert read.call_count == len({call.args[2] for call in read.call_args_list}) > 4


def test_write_read_rewrite_and_delete(ledger, monkeypatch):
    monkeypatch.setattr(writer, "CHUNK_BYTES", 400)
    monkeypatch.setattr(kept, "_PAGE", 2)
    rows = [(n // 5 % 3, n, n, None, b"%d" % n, None) for n in range(90)]
    with ledger.begin() as conn:
        manifest = writer.write(conn, "a", 4, [batch(rows[:2]), batch(rows[2:])])
        assert kept.insert_manifest(conn, manifest)
        second = writer.write(conn, "a", 4, [batch(rows[:9])])
        assert not kept.insert_manifest(conn, second)
        assert not list(kept.entries(conn, second))
        assert len(list(kept.entries(conn, manifest))) > 6
        assert pa.concat_batches(list(reader.read(conn, manifest))) == batch(sorted(rows))
        ranges = [OffsetRange("t", 1, 7, 9), OffsetRange("t", 1, 21, 36)]
        offsets = pa.concat_batches(list(reader.read(conn, manifest, ranges)))["_offset"]
        assert offsets.to_pylist() == [7, 8, 21, 22, 23, 24, 35]

        manifest = writer.rewrite(
            conn, manifest, lambda b: b.filter(pc.is_in(b["_offset"], pa.array(range(41, 90, 2))))
        )
        assert pa.concat_batches(list(reader.read(conn, manifest))) == batch(sorted(rows[41::2]))
        for txid in (5, 7):
            assert kept.insert_manifest(conn, writer.write(conn, "a", txid, []))
        assert [each.contents.records for each in kept.manifests(conn, "a")] == [25, 0, 0]
        (totals,) = kept.totals(conn, ["a", "b"]).values()
        assert (totals.txids.ranges, totals.records) == (((4, 5), (7, 7)), 25)
        assert kept.delete(conn, "a", 4) == manifest.contents
        assert not list(kept.entries(conn, manifest))
