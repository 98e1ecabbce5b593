"""Keeps each event once, although the producer may send it again in a later transaction."""

from ratchet import First, Json, Pipeline, Topic

PIPELINE = Pipeline(
    name="deduplicated",
    source=Topic("deduplicated", value=Json("event_id string, amount bigint")),
    sinks=[First("unique_events", key="event_id string", columns="amount bigint")],
    on_bad_row="dead_letter",
)
