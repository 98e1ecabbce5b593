"""A snapshot of the public surface, and the test that none of it disappears."""
