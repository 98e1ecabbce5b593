"""Pauses, halt notices and dry runs of operator actions."""
