"""The job as an Arrow transform."""

from __future__ import annotations

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc


def transform(records: pa.Table, *, name: str) -> dict[str, pa.Table]:
    items = records["items"].combine_chunks()
    orders = records.select(["id", "customer", "placed_at", "_partition", "_offset"])
    orders = orders.append_column("country", pc.utf8_upper(records["country"]))
    parents, item = items.value_parent_indices().to_numpy(), items.flatten()
    lines = orders.take(parents)
    for column, values in {
        "_n": pa.array(np.arange(len(parents)) - np.searchsorted(parents, parents), pa.int32()),
        "sku": item.field("sku"),
        "quantity": item.field("quantity"),
        "cents": pc.multiply_checked(item.field("quantity"), item.field("cents")),
    }.items():
        lines = lines.append_column(column, values)
    return {
        f"{name}_orders": orders.append_column("line_count", items.value_lengths()),
        f"{name}_lines": lines,
        f"{name}_revenue": lines.append_column("day", lines["placed_at"].cast(pa.date32())),
    }
