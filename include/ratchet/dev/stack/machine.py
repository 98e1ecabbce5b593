"""The CPU count and JVM options of the embedded servers."""

import os

CORES = max(2, os.cpu_count() or 2)
"""Spark's task slots, which limit concurrent slices. At least two, so that one can wait for the other."""
BRIEF = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
"""JVM options for short runs on few cores, where full JIT compilation would take half the CPU before it pays off."""
LASTING = ("-XX:+UseParallelGC",)
"""JVM options for long runs. On few cores, G1 costs a tenth of the throughput."""
