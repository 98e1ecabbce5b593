"""The open orders of a PostgreSQL table that Debezium captures, and their totals."""

from ratchet import Accumulate, Debezium, KafkaConnect, Pipeline, Sql, Topic, Upsert

COLUMNS = "region string, status string, amount bigint, body string"

PIPELINE = Pipeline(
    name="mirrored",
    source=Topic("mirrored.public.orders", key=KafkaConnect("id bigint not null"), value=Debezium(COLUMNS)),
    transform=Sql(mirrored_orders="select * from records where status = 'open'"),
    sinks=[
        Upsert("mirrored_orders", key="id bigint not null", columns=COLUMNS),
        Accumulate("mirrored_totals", of="mirrored_orders", key="region string", sum="amount bigint", count="n"),
    ],
    max_records=100,
    slice_records=25,
)
