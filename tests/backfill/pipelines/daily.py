from ratchet import Table

from ..specs import spec

PIPELINE = spec(
    "daily", Table("ratchet_ledger", "daily_copy"), schedule="@daily", timezone="Europe/Berlin", max_records=60
)
