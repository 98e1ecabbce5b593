"""The sink requires a column that is optional in the source."""

from ratchet import Append, Json, Pipeline, Topic

PIPELINE = Pipeline(
    name="required",
    source=Topic("required", value=Json("id bigint, n int")),
    sinks=[Append("required_rows", columns="id bigint, n int not null")],
    on_bad_row="dead_letter",
)
