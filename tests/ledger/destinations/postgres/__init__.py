"""Destinations in another PostgreSQL database."""
