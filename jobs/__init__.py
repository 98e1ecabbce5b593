"""The transforms of this checkout."""
