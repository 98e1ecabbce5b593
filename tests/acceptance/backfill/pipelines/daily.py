from ratchet import Table
from tests.acceptance.backfill.specs import spec

PIPELINE = spec(
    "daily", Table("daily_copy", database="ratchet_ledger"), schedule="@daily", timezone="Europe/Berlin", max_records=60
)
