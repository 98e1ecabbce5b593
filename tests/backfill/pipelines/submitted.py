from datetime import timedelta

from ..specs import spec

PIPELINE = spec(
    "submitted",
    transform="tests.backfill.udfs:submitted",
    schedule="@daily",
    spark="ratchet_spark_submit",
    keep_records=timedelta(days=3650),
)
