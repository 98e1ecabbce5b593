from tests.acceptance.backfill.specs import spec

PIPELINE = spec("manual", max_records=2, max_in_flight=1)
