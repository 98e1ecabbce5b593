"""Where the rows of sinks go outside of the ledger's database: what is declared of each kind, and how it is written.

Imports: checks, errors, extras, formats, ledger, sinks, source, spec, values.
"""
