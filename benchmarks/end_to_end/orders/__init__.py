"""The `orders` workload: nested records, some of them bad, into three sinks that already hold data."""
