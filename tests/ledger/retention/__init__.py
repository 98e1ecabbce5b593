"""Commands that delete rows or history lose nothing else, and deleted rows stay deleted."""
