"""Compares one pipeline that has 50 routes with 50 pipelines."""
