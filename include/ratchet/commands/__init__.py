"""Subcommands of the `ratchet` command.

Imports: airflow, destinations, dev, errors, extras, formats, ledger, logs, operate, protocol, source, spark, spec,
telemetry, values.
"""
