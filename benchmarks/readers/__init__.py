"""Queries and incremental models on an Append, beside a plain table."""
