"""Transforms whose results depend on which metadata their module names."""
