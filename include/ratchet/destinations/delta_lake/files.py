"""Lists a Delta table's data files, and selects them by their statistics."""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc
from deltalake import DeltaTable


def all_files(table: DeltaTable) -> pa.Table:
    """Return a row per file, with its logged `path` and such statistics as `min.COLUMN` and `null_count.COLUMN`."""
    return pa.table(table.get_add_actions()).flatten()


def logged_partition(partition: dict[str, object]) -> dict[str, str | None]:
    """Return partition values in the form that the Delta log uses."""
    return {
        name: None if value is None else str(value).lower() if isinstance(value, bool) else str(value)
        for name, value in partition.items()
    }


def of_transaction(files: pa.Table, txid: int) -> pa.Table:
    """Select the files that may have rows of a transaction."""
    if "min._txid" not in files.column_names:
        return files
    within = pc.and_(pc.less_equal(files["min._txid"], txid), pc.greater_equal(files["max._txid"], txid))
    return files.filter(within.fill_null(True))


def with_foreign_rows(files: pa.Table) -> pa.Table:
    """Select the files that may have rows without a txid."""
    if "null_count._txid" not in files.column_names:
        return files
    return files.filter(pc.greater(files["null_count._txid"], 0).fill_null(True))
