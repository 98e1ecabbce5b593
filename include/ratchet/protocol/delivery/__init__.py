"""Delivery of committed rows to destinations."""
