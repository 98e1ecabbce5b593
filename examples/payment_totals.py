"""Removes duplicate payments, then totals them by merchant."""

from ratchet import Accumulate, First, Json, Pipeline, Topic

PIPELINE = Pipeline(
    name="payments",
    source=Topic("payments", value=Json("payment_id string, merchant string, amount decimal(12,2)")),
    sinks=[
        First("unique_payments", key="payment_id string", columns="merchant string, amount decimal(12,2)"),
        Accumulate(
            "merchant_totals",
            of="unique_payments",
            key="merchant string",
            sum="amount decimal(12,2)",
            count="payments",
        ),
    ],
    schedule="@daily",
    on_bad_row="dead_letter",
)
