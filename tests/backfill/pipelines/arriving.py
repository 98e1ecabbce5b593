from ratchet import Arrivals

from ..specs import spec

PIPELINE = spec("arriving", runs=Arrivals(), max_records=20)
