"""Generators for the reference documentation: commands, JSON output, specs, error codes and metrics.

Imports: cli, commands, error_catalog, ratchet, spec, telemetry.
"""
