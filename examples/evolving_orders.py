"""Orders from a producer that adds fields without notice.

`ratchet status` names each new field, and `raw` keeps it until it has a column of its own.
"""

from ratchet import Accumulate, Append, Json, Pipeline, Topic

# To add a column or widen a number, edit these lines and run `ratchet migrate`.
AMOUNTS = "quantity int, amount decimal(8,2)"
COLUMNS = f"id bigint not null, customer string, {AMOUNTS}"

PIPELINE = Pipeline(
    name="evolving_orders",
    source=Topic("evolving_orders", value=Json(COLUMNS, document="raw"), ignored_fields=["trace_id"]),
    sinks=[
        Append("evolving_orders", columns=f"{COLUMNS}, raw json"),
        Accumulate("evolving_totals", key="customer string", sum=AMOUNTS, count="orders"),
    ],
    schedule="@daily",
)
