"""Deduplicated totals for each day in Berlin, which are final six hours after midnight."""

from datetime import timedelta

from ratchet import Accumulate, First, Json, Periods, Pipeline, Sql, Topic

PIPELINE = Pipeline(
    name="daily_totals",
    source=Topic(
        "receipts", value=Json("id bigint not null, amount decimal(12,2), paid_at timestamp(millis) not null")
    ),
    transform=Sql(
        receipts="select id, amount, to_date(from_utc_timestamp(paid_at, 'Europe/Berlin')) as day from records"
    ),
    sinks=[
        First("receipts", key="id bigint", columns="amount decimal(12,2), day date"),
        Accumulate("daily_receipts", of="receipts", key="day date", sum="amount decimal(12,2)", count="n"),
    ],
    timezone="Europe/Berlin",
    close=Periods("paid_at", every="day", lateness=timedelta(hours=6)),
    schedule="@daily",
)
