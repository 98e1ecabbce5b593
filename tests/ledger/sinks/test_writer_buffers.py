"""A writer's memory does not grow with the number of sinks."""

import pyarrow as pa
import pytest

from ratchet import Append, Json, Pipeline, Topic
from ratchet.ledger.connection import Ledger
from ratchet.ledger.work import Tag
from ratchet.operate.migrate import migrate
from ratchet.sinks.writer import Into, Writer
from ratchet.values.arrow import arrow_schema

from ..staging import Log, a_try, start


@pytest.mark.all
def test_sinks_share_a_buffer_limit(ledger_url, monkeypatch):
    monkeypatch.setattr("ratchet.sinks.writer.BUFFER_BYTES", 100_000)
    sinks = [Append(f"rows_{number}", columns="a string") for number in range(8)]
    spec = Pipeline(name="line", source=Topic("t", value=Json("a string")), sinks=sinks)
    migrate(ledger_url, [spec])
    with Ledger(ledger_url) as ledger:
        work = a_try(ledger, start(ledger, spec, Log(), "a"), 0, spec)
    row, before = {"a": "x" * 90_000, "_partition": 0, "_offset": 0, "_n": 0}, pa.total_allocated_bytes()
    with Writer(Into(ledger_url, work.token, work.ranges, work.relations, work.source), Tag(0, 0), sinks) as writer:
        for sink in sinks:
            writer.write(sink, pa.Table.from_pylist([row], arrow_schema(sink.written)))
        assert pa.total_allocated_bytes() - before < 500_000
        assert [written.rows for written in writer.finish().values()] == [1] * 8
