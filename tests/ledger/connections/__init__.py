"""Connections to PostgreSQL: limits, poolers and notifications."""
