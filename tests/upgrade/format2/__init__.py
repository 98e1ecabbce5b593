"""Upgrading a deployment whose ledger and destinations were written by version 0.1.0."""
