"""The archive of code for Spark's executors, and the checks on it."""
