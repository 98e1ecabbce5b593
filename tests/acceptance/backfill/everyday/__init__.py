"""The examples of everyday jobs, on the servers of the Backfill tests."""
