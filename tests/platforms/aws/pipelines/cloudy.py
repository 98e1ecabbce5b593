"""An Arrow transform on Spark Connect, with IAM tokens, an assumed role and lookups."""

from ratchet import Append, Files, Json, Pipeline, Topic

PIPELINE = Pipeline(
    name="cloudy",
    source=Topic("cloudy", value=Json("k string, v bigint")),
    transform="tests.platforms.aws.transforms:tables",
    sinks=[Append("cloudy_rows", columns="v bigint, who string", into=Files("s3://lake/cloudy", store="role"))],
    ledger="db",
    lookups=["db", "api"],
)
