"""Runs tests on the oldest supported versions of the dependencies."""
