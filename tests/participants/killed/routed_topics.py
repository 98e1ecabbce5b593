from examples.routed_topics import PIPELINE as PIPELINE
from ratchet.destinations.kafka.producer import TransactionalProducer
from tests.participants.killing import add_points

add_points(TransactionalProducer, "send", "routed_topics.send")
add_points(TransactionalProducer, "commit", "routed_topics.commit")
