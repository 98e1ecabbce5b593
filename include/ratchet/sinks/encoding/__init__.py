"""Encodes, normalizes and hashes the values of rows."""
