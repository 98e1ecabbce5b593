"""The test environment with the newest supported Python, Spark and pandas."""
