"""Runnable examples for docs/guides/participants.md. Each module is a whole spec that you can copy."""
