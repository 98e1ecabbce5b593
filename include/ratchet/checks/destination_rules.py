"""The limits of Kafka topics, files and lake tables."""
