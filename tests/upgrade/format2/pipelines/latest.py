"""The last value of each Kafka key, with deletions and without a transform."""

from ratchet import Json, Pipeline, Topic, Upsert

from . import TOPIC

VALUES = "id bigint, amount decimal(12,2)"

PIPELINE = Pipeline(
    name="latest",
    source=Topic(TOPIC, value=Json(VALUES), key="customer string", tombstones="delete"),
    sinks=[Upsert("latest", key="customer string", columns=VALUES)],
)
