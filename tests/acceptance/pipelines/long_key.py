"""A key can be too long for the sink's index."""

from ratchet import Json, Pipeline, Topic, Upsert

PIPELINE = Pipeline(
    name="long_key",
    source=Topic("long_key", value=Json("id bigint, url string")),
    sinks=[Upsert("long_key_rows", key="url string", columns="id bigint", order="id")],
    on_bad_row="dead_letter",
)
