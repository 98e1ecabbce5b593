"""Pruning, expiry, erasure and dropping in PostgreSQL."""
