"""Hourly sales totals that become final 15 minutes after the hour, and then trigger downstream DAGs."""

from datetime import timedelta

from ratchet import Accumulate, Json, Periods, Pipeline, Sql, Topic

PIPELINE = Pipeline(
    name="hourly_totals",
    source=Topic("hourly_totals", value=Json("shop string not null, amount decimal(12,2), sold_at timestamp not null")),
    transform=Sql(hourly_sales="select date_trunc('hour', sold_at) as hour, shop, amount from records"),
    sinks=[Accumulate("hourly_sales", key="hour timestamp, shop string", sum="amount decimal(12,2)", count="sales")],
    close=Periods("sold_at", every=timedelta(hours=1), lateness=timedelta(minutes=15)),
    schedule="@hourly",
)
