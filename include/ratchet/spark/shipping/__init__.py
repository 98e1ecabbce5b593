"""Sends the project's code with each Spark task, for executors that have ratchet but may have other project code."""
