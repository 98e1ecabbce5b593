"""Everything that knows the data of earlier releases, apart from the Alembic revisions. Only `migrate` imports it.

`schema` upgrades the ledger, and needs no spec. `pipelines` completes the upgrade of one pipeline with its spec.
"""
