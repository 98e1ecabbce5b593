"""A transform that looks up each order's coupon."""

import psycopg
import pyarrow as pa

from ratchet import lookup


def add_discounts(orders: pa.Table) -> dict[str, pa.Table]:
    with psycopg.connect(lookup("ratchet_ledger").url) as conn:
        discounts = dict(conn.execute("select coupon, discount from public.discounts").fetchall())
    column = pa.array(map(discounts.get, orders["coupon"].to_pylist()), pa.int32())
    return {"evolving_orders": orders.append_column("discount", column), "evolving_totals": orders}
