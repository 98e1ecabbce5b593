"""Kafka Connect's records and types. Change events, plain records and keys share this layer, in JSON and in Avro."""
