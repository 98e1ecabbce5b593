"""An Arrow transform must number the rows that it multiplies, whichever library does it."""

import duckdb
import pyarrow as pa
import pytest

from ratchet import Accumulate, Json, Pipeline, Topic
from ratchet.errors import TransformError
from ratchet.testing import run

QUERY = "select _partition, _offset, a, {} as _n from records join (values (2, 0), (2, 1)) v (a, number) using (a)"


def joined(records, numbers):
    with duckdb.connect() as conn:
        conn.register("records", records.select(["_partition", "_offset", "a"]))
        return {"total": pa.table(conn.sql(QUERY.format(numbers)))}


def doubled(records: pa.Table):
    return joined(records, "0")


def numbered(records: pa.Table):
    return joined(records, "number")


def total(transform):
    source, sinks = Topic("t", value=Json("a int")), [Accumulate("total", sum="a int")]
    spec = Pipeline(name="p", source=source, transform=f"{__name__}:{transform.__name__}", sinks=sinks)
    return run(spec, [{"a": 1}, {"a": 2}])["total"]


def test_duckdb_may_repeat_a_record_only_with_numbers():
    with pytest.raises(TransformError, match="repeats the record at partition 0, offset 1.*_n"):
        total(doubled)
    assert total(numbered) == [{"a_sum": 4}]
