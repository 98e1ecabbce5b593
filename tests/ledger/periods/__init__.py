"""Closing periods, late records and restatements."""
