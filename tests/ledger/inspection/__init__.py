"""Status, transaction details and traces."""
