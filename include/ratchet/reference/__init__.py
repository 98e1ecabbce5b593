"""The files of the docs that are made from the code: commands and their answers, specs, error codes, metrics.

Imports: cli, commands, error_catalog, ratchet, spec, telemetry.
"""
