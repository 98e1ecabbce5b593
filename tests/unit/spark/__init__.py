"""The parts of `ratchet.spark` that need no Spark session."""
