"""Access to PostgreSQL, independent of the ledger's tables."""
