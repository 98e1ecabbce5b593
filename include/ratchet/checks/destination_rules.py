"""The limits of Kafka topics, files and lake tables. Importing this module registers their rules."""

from ratchet.checks.kafka_records import RecordKey, RecordSize
from ratchet.checks.output_values import OutputValues
from ratchet.checks.partitions import PartitionPath, TruncatedNumber

__all__ = ["OutputValues", "PartitionPath", "RecordKey", "RecordSize", "TruncatedNumber"]
