"""Stops a replay or release whose decoder would lose or rescale values that an earlier format read."""
