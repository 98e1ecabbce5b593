"""Fetching Kafka record batches into Arrow columns."""
