from ratchet import Append, Json, Pipeline, Topic

PIPELINE = Pipeline(
    name="cold",
    source=Topic("cold", value=Json("k string, v bigint")),
    transform="tests.acceptance.transforms:cold",
    sinks=[Append("cold_rows", columns="k string, v bigint")],
    on_bad_row="dead_letter",
    spark="cluster",
)
