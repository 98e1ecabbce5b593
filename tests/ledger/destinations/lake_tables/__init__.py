"""Behavior that Delta Lake and Iceberg destinations share."""
