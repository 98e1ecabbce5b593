"""Every Kafka login, against a real broker and a real KDC."""
