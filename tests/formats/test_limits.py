"""Input at a limit is read, and input beyond it is refused with its position unless it was committed."""

import gzip
import json
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc
import pytest

from ratchet import Append, Csv, Json, Limits, Pipeline, Sql, Text, Topic, testing
from ratchet.errors import BrokenBatch, SettingsError
from ratchet.formats import envelope, measures
from ratchet.ledger.topics import LineTopic, Topics, of_line
from ratchet.source.fetch.arrow import Decoder
from ratchet.source.fetch.batches import frames_of
from ratchet.spark.execution.intake import Intake
from ratchet.spark.execution.tally import Tally
from ratchet.spark.servers import Servers
from ratchet.testing.records import Record, batch_of
from tests.source import batches
from tests.source.decoding import CODECS, PLACE

ARRAY = Json("id int", rows="array")


def pipeline(value, transform=None, **limits):
    source = Topic(["a", "b"], value=value, limits=Limits(**limits))
    return Pipeline(name="p", source=source, transform=transform, sinks=[Append("s", columns=value.columns)])


def read(spec, records, was_committed=False):
    """Open records of partition 3 of the second topic, as they arrive from Spark's Kafka source."""
    batch = batch_of(records).set_column(1, "_partition", pa.array([of_line(1, 3)] * len(records), pa.int32()))
    intake = Intake.of(spec, Topics((LineTopic("a", "1"), LineTopic("b", "2"))), Servers({}), None)
    return list(replace(intake, was_committed=was_committed).opened(iter([batch]), Tally()))


@pytest.mark.parametrize(
    ("setting", "size", "value", "small", "large"),
    [
        ("record_bytes", 10, Text("t string"), "a", Record("abc", key="de", headers={"f": "gh"})),
        ("rows_per_record", 3, ARRAY, [{}], [{"x": '\\"{', "y": [{}]}, {"x": "\\"}, {}]),
        ("rows_per_record", 2, Csv("t string", rows="lines", header=True), "t\na", 't\n"a""\nb"\nc\n'),
        ("rows_per_record", 3, Json("id int", unwrap="lines"), "{}", "{}\n{}\n{}"),
        ("rows_per_record", 2, Csv("i int", rows="lines", unwrap="gzip"), gzip.compress(b"1"), gzip.compress(b"1\n2")),
        ("repeated_bytes", 12, ARRAY, [{}], Record([{}] * 3, key="abcd")),
        ("nesting", 3, Json("j json"), {"j": ["[[[["]}, {"j": [{"a": []}]}),
        ("nesting", 4, Json("j map<string,array<struct<a:json>>>"), {"j": {"k": [{}]}}, {"j": {"k": [{"a": []}]}}),
        ("nesting", 2, Json("j array<array<int>>"), {"j": [None]}, {"j": [[1]]}),
        ("nesting", 600, Csv("j json"), "1", "[" * 600 + "]" * 600),
    ],
    ids=lambda value: str(value)[:16],
)
def test_a_record_is_read_up_to_the_limit(setting, size, value, small, large):
    records = [small, None, large, small, large]
    (opened,) = read(pipeline(value, **{setting: size}), records)
    assert set(opened.rows["_offset"].to_pylist()) == {0, 2, 3, 4}
    tight = pipeline(value, **{setting: size - 1})
    with pytest.raises(SettingsError, match=rf"^b-3 offset 2: .* {size - 1} .*Limits\({setting}="):
        read(tight, records)
    assert read(tight, records, was_committed=True) == [opened]
    assert tight.plan_hash == pipeline(value).plan_hash


def test_a_spec_with_too_many_columns_loads_and_replays():
    value = Json("a int, b int")
    spec = pipeline(value, columns=1)
    assert read(spec, [{}], was_committed=True) == read(pipeline(value, columns=2), [{}])
    with pytest.raises(SettingsError, match=r"^b-3 offset 0: .*Limits\(columns="):
        read(spec, [{}])


def test_counting_continues_across_chunks(monkeypatch):
    monkeypatch.setattr(measures, "_CHUNK", 3)
    assert measures.json_rows(json.dumps([{"a": '}{"}{', "b": {}}] * 7).encode()) == 7
    assert measures.csv_lines(b'"a\n\n\n""\nb",1\n' * 7) == 7


def value_sizes(records: pa.Table):
    return {"s": records.set_column(0, "id", pc.binary_length(pc.struct_field(records["_record"], "value")))}


@pytest.mark.parametrize(
    ("transform", "copies"),
    [
        (None, 1),
        (Sql(s="select *, (id * 2) as twice from records"), 1),
        (Sql(s="select length(_RECORD.value) as id from records"), 3),
        (Sql(s="select hash(*) as id from records"), 1),
        (Sql(s="select id from records", dead_letters="select * from records where id = 2"), 1),
        ("tests.formats.rejecting:later_rows", 1),
        ("tests.formats.test_limits:value_sizes", 3),
    ],
)
def test_the_value_is_copied_to_each_row_only_if_the_transform_may_need_it(transform, copies):
    (opened,) = read(pipeline(ARRAY, transform), [b"[{},{},{}]"])
    assert opened.rows["_record"].field("value").to_pylist() == [b"[{},{},{}]"] * copies + [None] * (3 - copies)


def test_a_dead_letter_from_a_later_row_has_its_records_value():
    values = [b'[{"id":1}]', b'[{"id":1},{"id":2}]', b'[{"id":2},{"id":3}]', b'[{},{},{"id":2}]']
    source = Topic("t", value=ARRAY, limits=Limits(repeated_bytes=1))
    sinks = [Append("s", columns="id int")]
    spec = Pipeline(name="p", source=source, transform="tests.formats.rejecting:later_rows", sinks=sinks)
    assert [letter["value"] for letter in testing.run(spec, values).given["dead_letters"]] == values[1:]


def test_a_batch_with_many_copies_is_split_between_records(monkeypatch):
    records = [Record([{"id": n}] * n, key="key", headers={"h": str(n)}) for n in range(9)] + [None, b"broken"]
    spec = pipeline(Json("id int", rows="array"))
    (whole,) = read(spec, records)
    monkeypatch.setattr(envelope, "_PIECE_BYTES", 50)
    pieces = read(spec, records)
    assert len(pieces) > 3
    for part in ("rows", "dead", "empty"):
        assert pa.concat_batches([getattr(piece, part) for piece in pieces]) == getattr(whole, part)


@pytest.mark.parametrize("name", CODECS)
def test_a_batch_is_read_up_to_the_limit(name):
    codec, framed = CODECS[name]
    record = batches.Record(0, bytes(5000))
    size, batch = len(batches.written(record)), batches.Batch(5, [record], codec, framed=framed)

    def decode(data, limit):
        return list(Decoder(limit).decode(frames_of(PLACE, data, 0), (), 0, 9, 0, 7))

    assert len(batches.rows(decode(batch.bytes() + replace(batch, base=6).bytes(), size))) == 2
    with pytest.raises(SettingsError, match=r"^t-7 offset 5: .*Limits\(batch_bytes="):
        decode(batch.bytes(), size - 1)
    with pytest.raises(BrokenBatch):
        decode(batches.sealed(batch, b"\xff\xff\xff\x7f damaged", 1), size)


def capped(path, value, name="zstd"):
    codec, framed = CODECS[name]
    path.write_bytes(batches.Batch(5, [batches.Record(0, value)], codec, framed=framed).bytes())
    command = [sys.executable, "-m", "tests.formats.capped", path]
    return subprocess.check_output(command, text=True, cwd=Path(__file__).parents[2])


@pytest.mark.all
@pytest.mark.parametrize("name", [pytest.param(name, marks=[pytest.mark.all] * (name != "zstd")) for name in CODECS])
def test_a_value_of_200_mb_is_refused_without_loading_it(tmp_path, name):
    output = capped(tmp_path / "batch.json", bytes(200_000_000), name)
    assert output.startswith("t-7 offset 5: ") and "batch_bytes" in output


@pytest.mark.all
@pytest.mark.parametrize(
    ("suffix", "parts", "count", "outcome"),
    [
        ("json", (b"[", b" ", b"]"), 40_000_000, "record_bytes"),
        ("json", (b"[", b"{},", b"{}]"), 7_000_000, "rows_per_record"),
        ("csv", (b"", b"1\n", b""), 10_000_000, "rows_per_record"),
        ("json", (b"[", b'{"id":1},', b"{}]"), 99_999, "100000 rows"),
        ("json", (b"", b"[", b""), 5_000_000, "1 dead letters"),
        ("json", (b'"', b'\\"[', b""), 200_000, "1 dead letters"),
    ],
)
def test_an_extreme_record_stays_within_the_caps(tmp_path, suffix, parts, count, outcome):
    assert outcome in capped(tmp_path / f"batch.{suffix}", parts[0] + parts[1] * count + parts[2])
