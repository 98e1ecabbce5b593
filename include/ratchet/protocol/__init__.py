"""The protocol: plan, begin, claims, leases, deadlines, halts, turns, votes, gates, commit, revision, compaction.

Imports: checks, destinations, errors, formats, ledger, logs, sinks, source, spec, values.
"""
