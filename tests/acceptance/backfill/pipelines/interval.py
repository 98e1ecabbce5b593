from tests.acceptance.backfill.specs import spec

PIPELINE = spec("interval", schedule="@daily", plan="interval", timezone="America/New_York", max_records=60)
