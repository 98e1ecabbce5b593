"""Destinations outside the ledger's database: one package for each kind, with its config, client and limits.

Imports: checks, errors, extras, formats, ledger, logs, patches, sinks, source, spec, values.
"""
