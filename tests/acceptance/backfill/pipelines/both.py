from ratchet import Arrivals
from tests.acceptance.backfill.specs import spec

PIPELINE = spec("both", runs=Arrivals(), schedule="@daily", timezone="Asia/Tokyo", max_records=6)
