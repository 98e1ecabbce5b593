"""A transform with a lookup, so that a replay can change a result while the code hash stays the same."""

from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc


def apply_refunds(orders: pa.Table) -> dict[str, pa.Table]:
    """Negate the amount of each order whose refund file exists."""
    refunded = pa.array([Path(file).exists() for file in orders["refund_file"].to_pylist()], pa.bool_())
    amount = pc.if_else(refunded, pc.negate(orders["amount"]), orders["amount"])
    rows = orders.drop_columns("amount").append_column("amount", amount)
    return dict.fromkeys(("orders", "own_orders", "totals", "largest"), rows)
