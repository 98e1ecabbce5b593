"""A DataFrame transform under spark-submit, with IAM tokens and lookups."""

from ratchet import Append, Json, Pipeline, Topic

PIPELINE = Pipeline(
    name="submitted",
    source=Topic("submitted", value=Json("k string, v bigint")),
    transform="tests.platforms.aws.transforms:frames",
    sinks=[Append("submitted_rows", columns="v bigint, who string")],
    spark="ratchet_spark_submit",
    ledger="db",
    lookups=["db", "api"],
)
