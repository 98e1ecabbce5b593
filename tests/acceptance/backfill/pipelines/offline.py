from tests.acceptance.backfill.specs import spec

PIPELINE = spec("offline", schedule="@daily", keep_records="forever", max_records=60)
