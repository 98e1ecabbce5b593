from tests.acceptance.backfill.specs import spec

PIPELINE = spec("unreachable", lookups=["missing_rates"], max_failures=1)
