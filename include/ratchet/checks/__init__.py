"""Row checks before the vote: the limits of sinks and destinations, and what happens to a record that exceeds one.

Imports: errors, ledger, sinks, spec, transforms, values.
"""
