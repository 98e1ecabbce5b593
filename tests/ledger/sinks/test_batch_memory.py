"""A task frees each batch of records without the garbage collector, which does not notice Arrow's memory."""

import gc

import pyarrow as pa

from ratchet import Append, Json, Pipeline, Topic
from ratchet.testing import Sandbox

COLUMNS = "id bigint, address struct<city: string, tags: array<string>>"


def test_no_reference_cycle_keeps_a_batch(postgres):
    spec = Pipeline(name="people", source=Topic("t", value=Json(COLUMNS)), sinks=[Append("people", columns=COLUMNS)])
    records = [{"id": number, "address": {"city": "Oslo", "tags": ["a"]}} for number in range(300)]
    with Sandbox(spec, postgres.ledger_url) as box:
        gc.collect()
        gc.set_debug(gc.DEBUG_SAVEALL)
        try:
            box.commit(records)
            gc.collect()
            kept = [each for each in gc.get_referents(*gc.garbage) if isinstance(each, pa.RecordBatch | pa.Table)]
        finally:
            gc.set_debug(0)
            gc.garbage.clear()
    assert kept == []
