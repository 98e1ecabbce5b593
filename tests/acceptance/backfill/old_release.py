"""Run by commit 837a62c5: loads the topic `upgraded` into the stack's ledger, without Spark."""

import sys
from dataclasses import replace

from kafka import KafkaConsumer

from ratchet.ledger.connection import Ledger
from ratchet.source.kafka import Kafka
from ratchet.testing import Sandbox

from .pipelines.upgraded import PIPELINE


class OnKafka(Sandbox):
    def _topic(self, *arguments):
        return replace(self.kafka.offsets(PIPELINE.source, *arguments), stable={0: len(self._records)})


if __name__ == "__main__":
    url, servers = sys.argv[1:]
    box = OnKafka(PIPELINE)
    with Ledger(url) as box._ledger, Kafka({"bootstrap.servers": servers}) as box.kafka:
        box.url = url
        box.deploy(PIPELINE)
        consumer = KafkaConsumer(PIPELINE.name, bootstrap_servers=servers, auto_offset_reset="earliest")
        values = [next(consumer).value for _ in range(box.kafka.offsets(PIPELINE.name).stable[0])]
        for start in range(0, len(values), 30):
            box.commit(values[start : start + 30])
