"""Iceberg destinations."""
