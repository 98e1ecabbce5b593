"""Planning in `ratchet.protocol`, and the ledger's row types."""
