from tests.acceptance.backfill.lookups import spec

PIPELINE = spec("costs")
