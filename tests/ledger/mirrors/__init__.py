"""Mirrored tables that differ from their source."""
