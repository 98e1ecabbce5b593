"""The upgrade from ledger format 1, which `ratchet migrate` runs inside its database transaction.

`ledger` converts the tables that all pipelines share, and needs no spec. `sinks` converts one sink and needs its spec,
because format 1 did not store how a sink folds its rows. Until then the sink's tables stay as they are.
"""
