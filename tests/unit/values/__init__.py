"""The value types of `ratchet.values`."""
