"""The record of gaps."""
