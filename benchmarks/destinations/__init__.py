"""The pipelines of `benchmarks/outside.py`, chosen by RATCHET_PIPELINES: one for each kind of destination."""

HOME = "RATCHET_BENCH_SENT"
"""Names the directory of the lake tables and files. It must be set before `specs` is imported."""
DATABASE, CATALOG = "elsewhere", "lakehouse"
