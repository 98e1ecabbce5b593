from datetime import timedelta

from ratchet import Committer

from ..specs import spec

PIPELINE = spec(
    "udfs",
    transform="tests.backfill.udfs:udfs",
    committers=[Committer("tests.backfill.udfs:committer", revisable=True)],
    schedule="@daily",
    max_failures=9,
    keep_records=timedelta(days=3650),
)
