from ..specs import spec

PIPELINE = spec("secret", transform="tests.backfill.udfs:secret", private=True, max_failures=1)
