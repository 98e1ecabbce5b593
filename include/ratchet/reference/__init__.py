"""Generators for the reference documentation: commands, JSON output, specs, error codes and metrics.

Imports: cli, commands, error_catalog, ledger, operate, protocol, ratchet, sinks, spec, telemetry.
"""
