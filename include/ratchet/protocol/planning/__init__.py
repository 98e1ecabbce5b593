"""Decides when a run is needed, and which records its transaction takes."""
