"""Destinations outside the ledger's database: one package for each kind, with its config and client.

Imports: checks, errors, extras, formats, ledger, sinks, source, spec, values.
"""
