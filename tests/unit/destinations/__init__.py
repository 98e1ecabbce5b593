"""The parts of `ratchet.destinations` that need no server."""
