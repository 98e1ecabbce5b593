"""For development and trial: the embedded servers and the demo.

Imports: errors, extras, ledger, operate, protocol, sinks, source, spark, spec.
"""
