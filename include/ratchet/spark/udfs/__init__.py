"""Runs the UDFs of a transform in UTC, and converts their arguments and results without loss.

All modules but `hooks` run on Spark's workers. They and the modules that they import are pickled by value, because
the workers of a session that a test passes need not have ratchet.
"""
