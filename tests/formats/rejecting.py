"""Transforms that reject a record because of a row other than its first."""

import pyarrow as pa
import pyarrow.compute as pc


def later_rows(records: pa.Table):
    return {"s": records[:0], "dead_letters": records.filter(pc.field("id") == 2)}


def later_rows_of_frames(records):
    return {"s": records.where("id < 0"), "dead_letters": records.where("id = 2")}
