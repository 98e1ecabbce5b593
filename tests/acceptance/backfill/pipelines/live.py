from ratchet import Arrivals
from tests.acceptance.backfill.specs import spec

PIPELINE = spec("live", runs=Arrivals(), timezone="Europe/Berlin", max_records=6, max_in_flight=1)
