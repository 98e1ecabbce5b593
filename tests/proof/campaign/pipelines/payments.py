"""Deduplicated totals by minute, whose periods close."""

from datetime import timedelta

from ratchet import Accumulate, Append, Arrivals, First, Json, Periods, Pipeline, Topic

_COLUMNS = "minute bigint, cents bigint"
PIPELINE = Pipeline(
    name="payments",
    runs=Arrivals(),
    source=Topic("payments", value=Json("id bigint, cents bigint, paid_at timestamp(millis) not null")),
    transform="tests.proof.campaign.option_shapes:payments",
    sinks=[
        Append("payments_rows", columns=f"id bigint, {_COLUMNS}"),
        First("payments_first", key="id bigint", columns=_COLUMNS),
        Accumulate("payments_minutes", of="payments_first", key="minute bigint", sum="cents bigint", count="n"),
    ],
    close=Periods("paid_at", every=timedelta(minutes=1), lateness=timedelta(seconds=10)),
    max_records=40_000,
    slice_records=20_000,
    max_in_flight=2,
    lease_seconds=10,
    timeout_seconds=900,
)
VERSIONS = (PIPELINE,)
"""A release would mix two versions in one transaction, which the comparison cannot tell apart."""
