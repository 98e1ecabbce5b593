"""Values, merges and storage of PostgreSQL sinks."""
