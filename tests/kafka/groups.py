"""Real members of consumer groups."""

from contextlib import closing, contextmanager

from kafka import KafkaConsumer


@contextmanager
def member(properties, group, topics, records):
    """Join a group, read and commit so many records, and yield their positions while still a member."""
    options = {"auto_offset_reset": "earliest", "enable_auto_commit": False, "consumer_timeout_ms": 60_000}
    servers = properties["bootstrap.servers"]
    with closing(KafkaConsumer(*topics, bootstrap_servers=servers, group_id=group, **options)) as consumer:
        read = [next(consumer) for _ in range(records)]
        consumer.commit()
        yield [(record.topic, record.partition, record.offset) for record in read]
