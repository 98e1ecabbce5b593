from ratchet import Arrivals
from tests.acceptance.backfill.specs import spec

PIPELINE = spec("arriving", runs=Arrivals(), max_records=20)
