"""The spec that version 0.1.0 recommended, ordered by log position."""

from ratchet import Debezium, Pipeline, Topic, Upsert

COLUMNS = "price decimal(12,2), token uuid"

PIPELINE = Pipeline(
    name="prices",
    source=Topic(
        "upgrade-prices",
        value=Debezium(f"id bigint not null, {COLUMNS}", envelope="lsn bigint from source.lsn not null"),
    ),
    sinks=[Upsert("prices", key="id bigint", columns=f"{COLUMNS}, lsn bigint", order="lsn")],
)
