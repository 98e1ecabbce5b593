"""Subcommands of the `ratchet` command.

Imports: dev, errors, extras, spark, spec.
"""
