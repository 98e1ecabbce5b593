"""Releasing dead letters."""
