"""Bad rows from formats other than JSON, from tombstones, and without any good record beside them."""

import random

import msgspec

from ratchet import Append, Csv, Json, MessagePack, Pipeline, Topic, Upsert
from ratchet.testing import Record, run

LONG = random.Random(1).randbytes(2500).hex()
COLUMNS = "k string, n bigint"


def outcome(source, sink, records):
    result = run(Pipeline(name="p", source=source, sinks=[sink], on_bad_row="dead_letter"), records)
    assert all("cannot hold the row" in error for error in result.dead_letters.values())
    return result["s"], sorted(result.dead_letters)


def test_one_bad_csv_line_rejects_its_whole_record():
    source = Topic("t", value=Csv(COLUMNS, rows="lines", header=True))
    sink = Upsert("s", key="k string", columns="n bigint", order="n")
    assert outcome(source, sink, ["k,n\na,1", f"k,n\nb,1\n{LONG},2"]) == ([{"k": "a", "n": 1}], [1])


def test_every_record_may_be_bad():
    source, sink = Topic("t", value=MessagePack(COLUMNS)), Append("s", columns="k string, n bigint not null")
    assert outcome(source, sink, [msgspec.msgpack.encode({"k": "a"})] * 2) == ([], [0, 1])


def test_a_tombstone_with_an_oversized_key_is_a_dead_letter():
    source = Topic("t", key="k string", value=Json("n bigint"), tombstones="delete")
    records = [Record({"n": 1}, key="a"), Record(None, key=LONG)]
    assert outcome(source, Upsert("s", key="k string", columns="n bigint"), records) == ([{"k": "a", "n": 1}], [1])
