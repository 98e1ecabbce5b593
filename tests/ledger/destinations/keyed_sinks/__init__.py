"""Destinations of sinks with keys."""
