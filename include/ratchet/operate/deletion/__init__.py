"""Erasing rows, pruning history and dropping pipelines."""
