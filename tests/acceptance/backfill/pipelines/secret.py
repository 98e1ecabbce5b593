from tests.acceptance.backfill.specs import spec

PIPELINE = spec("secret", transform="tests.acceptance.backfill.udfs:secret", private=True, max_failures=1)
