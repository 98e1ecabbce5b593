"""Destinations that are directories of files."""
