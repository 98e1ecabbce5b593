"""Changes to specs, tables and code."""
