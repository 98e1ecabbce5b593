from ..specs import spec

PIPELINE = spec("submitted", transform="tests.backfill.udfs:submitted", schedule="@daily", spark="ratchet_spark_submit")
