"""Uploads ratchet, the project and their dependencies to a Spark Connect server that does not have them."""
