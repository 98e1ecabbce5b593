"""Chunks return exactly the records that were written."""

import pyarrow as pa
import pyarrow.compute as pc
from hypothesis import given, settings
from hypothesis import strategies as st

from ratchet.ledger import kept
from ratchet.ledger.work import OffsetRange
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
