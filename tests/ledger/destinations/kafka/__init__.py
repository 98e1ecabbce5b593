"""The JSON records of Kafka destinations. Tests that need a broker are in tests/kafka."""
