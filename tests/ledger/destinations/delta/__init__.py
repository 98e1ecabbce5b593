"""Delta Lake destinations."""
