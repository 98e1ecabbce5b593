"""Totals over the current rows of a keyed sink, which a spec declares as `Accumulate(of=…)`."""
