"""A record that arrives compressed can be too large for the destination topic."""

from ratchet import Append, Json, KafkaTopic, Pipeline, Topic

PIPELINE = Pipeline(
    name="large",
    source=Topic("large", value=Json("id bigint, body string")),
    sinks=[Append("large_rows", columns="id bigint, body string", to=KafkaTopic("large-out"))],
    on_bad_row="dead_letter",
)
