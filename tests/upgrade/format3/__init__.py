"""Upgrading a deployment with direct sinks and version 1 fingerprints, as commit 837a62c5 wrote it."""
