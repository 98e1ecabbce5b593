"""The checks that `ratchet verify` runs on destinations, direct sinks and recomputed rows."""
