from tests.acceptance.backfill.specs import spec

PIPELINE = spec("cancelled", schedule="@daily", max_records=3, max_in_flight=1)
