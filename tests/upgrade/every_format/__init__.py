"""One scenario that each storage format writes, and the current code continues."""
