from tests.acceptance.backfill.lookups import spec

PIPELINE = spec("sales")
