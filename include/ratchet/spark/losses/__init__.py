"""Stops a replay whose decoder would lose or rescale values that were loaded before."""
