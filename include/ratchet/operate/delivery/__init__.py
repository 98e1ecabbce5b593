"""Operator actions on destinations: attaching, detaching, skipping rows and table upkeep."""
