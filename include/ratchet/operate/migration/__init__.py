"""The checks and steps of `ratchet migrate`."""
