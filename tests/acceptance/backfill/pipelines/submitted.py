from datetime import timedelta

from tests.acceptance.backfill.specs import spec

PIPELINE = spec(
    "submitted",
    transform="tests.acceptance.backfill.udfs:submitted",
    schedule="@daily",
    spark="ratchet_spark_submit",
    keep_records=timedelta(days=3650),
)
