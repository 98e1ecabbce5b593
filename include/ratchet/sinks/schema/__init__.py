"""Checks and changes of the schemas of sink tables."""
