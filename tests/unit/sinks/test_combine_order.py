"""The order in which an Upsert's rows are written."""

from __future__ import annotations

import pyarrow as pa

from ratchet import Upsert


def test_an_upsert_writes_the_last_row_of_each_key_in_the_order_of_its_index() -> None:
    sink = Upsert("rows", key="k string, z int", columns="a bigint", order="a")
    records = [("b", 1, 1), (None, 1, 2), ("a", 2, 9), ("a", None, 4), ("a", 1, 5), ("a", 2, 3)]
    position = {"_deleted": False, "_partition": 0, "_n": 0}
    rows = pa.Table.from_pylist(
        [{"k": k, "z": z, "a": a, "_offset": offset, **position} for offset, (k, z, a) in enumerate(records)]
    )
    combined = [(row["k"], row["z"], row["a"]) for row in sink.combine(rows).to_pylist()]
    assert combined == [("a", 1, 5), ("a", 2, 9), ("a", None, 4), ("b", 1, 1), (None, 1, 2)]
