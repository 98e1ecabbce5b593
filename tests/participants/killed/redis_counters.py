from examples.redis_counters import PIPELINE as EXAMPLE
from ratchet import Custom

TO = Custom("tests.participants.killing:Counters", "views", connection="redis")
PIPELINE = EXAMPLE.model_copy(update={"sinks": [EXAMPLE.sinks[0].model_copy(update={"to": (TO,)})]})
