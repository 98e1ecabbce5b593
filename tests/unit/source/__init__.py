"""Kafka logins and readers of `ratchet.source`, without a broker."""
