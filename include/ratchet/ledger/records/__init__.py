"""The tables of kept records and their erasures."""
