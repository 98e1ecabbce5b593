"""The row checks of a user's destination."""

from ratchet.destinations.output_values import OutputValues

RULES = (OutputValues(format="arrow"),)
"""The rows must be convertible to Arrow, and from there to Python's types."""
