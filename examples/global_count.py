"""A global count and sum: `select n, amount_sum from event_totals`."""

from ratchet import Accumulate, Json, Pipeline, Topic

PIPELINE = Pipeline(
    name="global_count",
    source=Topic("global_count", value=Json("amount bigint")),
    sinks=[Accumulate("event_totals", sum="amount bigint", count="n")],
)
