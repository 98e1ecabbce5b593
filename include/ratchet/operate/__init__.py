"""What operators do and see: moves, status, verify, migrations, roles, upkeep.

Imports: destinations, errors, extras, formats, ledger, logs, protocol, sinks, source, spark, spec, transforms, values.
"""
