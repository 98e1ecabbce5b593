"""Kept records in the commit protocol, with their expiry and erasure."""
