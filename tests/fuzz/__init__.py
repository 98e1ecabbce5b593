"""A seeded mutation fuzzer for the parsers of this project; run it with `make fuzz`."""
