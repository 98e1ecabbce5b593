"""From exact Kafka ranges to a staged slice and its vote: reader, formats, stager and the engines that run them.

Imports: destinations, errors, extras, formats, ledger, logs, protocol, sinks, source, spec, transforms, values.
"""
