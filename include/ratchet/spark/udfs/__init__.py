"""Runs the UDFs of a transform in UTC, and converts their arguments and results without loss.

All modules but `hooks` run on Spark's workers. They are pickled by value and import nothing else of ratchet, because
the workers of a session that a test passes need not have it.
"""
