"""Transforms, their lookups and `ratchet.testing`."""
