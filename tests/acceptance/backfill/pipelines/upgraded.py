from tests.acceptance.backfill.specs import spec

PIPELINE = spec("upgraded", schedule="@daily")
