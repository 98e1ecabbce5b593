"""The versions of the transform. The lookup `rates` also names the sinks, which change during a sequence."""

import pyarrow as pa
import pyarrow.compute as pc

from ratchet import lookup

from .reference import ORDERED, UPSERT, ZONE, kind_of, midnight


def plain(orders: pa.Table) -> dict[str, pa.Table]:
    return _outputs(orders, 0)


def fee(orders: pa.Table) -> dict[str, pa.Table]:
    return _outputs(orders, 100)


def fee_on_one_day(orders: pa.Table) -> dict[str, pa.Table]:
    return _outputs(orders, pc.if_else(pc.equal(_days(orders), midnight(1).date()).fill_null(False), 500, 0))


def twice_or_never(orders: pa.Table) -> dict[str, pa.Table]:
    twice = orders.filter(pc.and_kleene(pc.invert(_is_deleted(orders)), pc.greater(orders["version"], 0)))
    second = twice.set_column(twice.column_names.index("_n"), twice.field("_n"), pa.array([1] * len(twice), pa.int32()))
    return _outputs(pa.concat_tables([orders.filter(_is_deleted(orders)), twice, second]), 1_000)


def _is_deleted(orders: pa.Table) -> pa.Array:
    return pc.or_kleene(orders["_deleted"] if "_deleted" in orders.column_names else False, orders["cancelled"])


def _days(orders: pa.Table) -> pa.Array:
    return pa.array([time and time.astimezone(ZONE).date() for time in orders["paid_at"].to_pylist()], pa.date32())


def _outputs(orders: pa.Table, fees: int | pa.Array) -> dict[str, pa.Table]:
    rates, columns = lookup("rates").extra, dict(zip(orders.column_names, orders.columns, strict=True))
    deleted = _is_deleted(orders)
    amounts = pc.add(pc.multiply(orders["amount"].cast(pa.int64()), rates["rate"]), fees)
    rows = pa.table(columns | {"_deleted": deleted, "amount": amounts, "day": _days(orders)})
    sales = rows.filter(pc.invert(deleted))
    return {sink: rows if kind_of(sink) in (UPSERT, ORDERED) else sales for sink in rates["sinks"]}
