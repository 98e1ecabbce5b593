"""Code that the benchmarks share: their command line, servers, output and meters."""
