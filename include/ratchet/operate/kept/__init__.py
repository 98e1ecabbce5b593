"""The upkeep of kept records: copying earlier transactions from Kafka, expiry and deletion."""
