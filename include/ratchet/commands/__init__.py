"""Subcommands of the `ratchet` command.

Imports: command, dev, errors, extras, operate, sending, spark, spec.
"""
