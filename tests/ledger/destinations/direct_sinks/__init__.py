"""Sinks that Spark writes directly to a lake table."""
