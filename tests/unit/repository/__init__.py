"""The checkout's dependencies, documentation, demo and test tools."""
