"""Generated records, simulated pipelines, and in `threaded` the workloads of `make bench-threads`.

This file imports nothing, because processes whose time or memory is measured import modules of this package.
"""
