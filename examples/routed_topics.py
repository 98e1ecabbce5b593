"""Sends each entry to the topic that it names. A `read_committed` consumer gets all of a transaction or none."""

from ratchet import Append, Json, KafkaTopics, Pipeline, Topic

COLUMNS = "id bigint, route string"

PIPELINE = Pipeline(
    name="routed_topics",
    source=Topic("routed_topics", value=Json(COLUMNS)),
    sinks=[Append("entries", columns=COLUMNS, to=KafkaTopics(["debits", "credits"], by="route", key="id"))],
    on_bad_row="dead_letter",
)
