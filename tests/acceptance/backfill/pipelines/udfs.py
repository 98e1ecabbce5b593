from datetime import timedelta

from ratchet import Committer
from tests.acceptance.backfill.specs import spec

PIPELINE = spec(
    "udfs",
    transform="tests.acceptance.backfill.udfs:udfs",
    committers=[Committer("tests.acceptance.backfill.udfs:committer", revisable=True)],
    schedule="@daily",
    max_failures=9,
    keep_records=timedelta(days=3650),
)
