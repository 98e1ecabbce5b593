"""Commits: their effects, failures and locks."""
