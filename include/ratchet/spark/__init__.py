"""From exact Kafka ranges to a staged slice and its vote: reader, formats, stager and the engines that run them.

Imports: errors, extras, formats, ledger, logs, protocol, sinks, source, spec, transforms, values.
"""
