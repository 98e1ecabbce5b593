"""Failover of the ledger to a streaming standby under load."""
