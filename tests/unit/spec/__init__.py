"""Declarations and code hashes of `ratchet.spec`."""
