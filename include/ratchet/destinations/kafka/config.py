"""The fields of `KafkaTopic` and their validation."""

from __future__ import annotations

import re
from abc import ABC
from collections.abc import Sequence
from typing import ClassVar, Literal

from pydantic import field_validator, model_validator

from ratchet.destinations.compatibility import unfit_for_json, unfit_for_key
from ratchet.destinations.kafka.avro_schema import is_record, unfit_for_avro
from ratchet.destinations.port import Destination
from ratchet.spec.columns import Column
from ratchet.spec.destination import ReachedBy
from ratchet.spec.subscription import MARKS

_LEGAL = re.compile(r"[a-zA-Z0-9._-]{1,249}")
TopicFormat = Literal["json", "avro"]
PRODUCER_MAX_BYTES = 1_000_000_000
"""librdkafka's limit for one record."""
TRUNCATE_ADVICE = (
    "Wait for the topic's retention.ms or, once every consumer has passed the records, truncate it with "
    "kafka-delete-records.sh, which also deletes all earlier records of the partition."
)
COMPACTION_ADVICE = "Compaction removes a key's values after its tombstone; max.compaction.lag.ms limits the delay."


def topic_name(name: str) -> str:
    """Check the name of a destination's topic."""
    if not _LEGAL.fullmatch(name) or name in (".", ".."):
        raise ValueError(
            f"{name!r} is not a valid topic name. Use up to 249 characters from a to z, A to Z, 0 to 9, '.', '_' "
            "and '-'"
        )
    if name == MARKS:
        raise ValueError(f"{name!r} is reserved for ratchet's commit markers. Use another topic")
    return name


class KafkaTopicConfig(Destination, ABC, frozen=True):
    """The settings of `KafkaTopic`, without any dependency on its client."""

    can_revise: ClassVar[bool] = False
    needs_small_transactions: ClassVar[bool] = True
    is_log: ClassVar[bool] = True
    kind: Literal["kafka_topic"] = "kafka_topic"
    key: str | None = None
    """The column to use as the record key, encoded as UTF-8 text that a source reads with, for example, `key="id
    bigint"`. Without it, records have no key and no order. Omit it for a keyed sink, whose key is such text for one
    column and a JSON object for several.
    """
    kafka: str | None = None
    """The ID of the Kafka connection. Defaults to the pipeline's own."""
    format: TopicFormat = "json"
    """The value format. Avro uses schema registry framing and a schema derived from the columns. Keys are text in both.
    """
    registry: str | None = None
    """For Avro: the ID of the schema registry connection. The schema is registered under the subject `NAME-value`."""
    record: str | None = None
    """For Avro: the record's full name, such as `"shop.Order"`, to match an existing subject. Defaults to the topic
    name.
    """

    @field_validator("name")
    @classmethod
    def _is_legal(cls, name: str) -> str:
        return topic_name(name)

    @field_validator("kafka")
    @classmethod
    def _check_connection_id(cls, kafka: str | None) -> str | None:
        if kafka == "":
            raise ValueError("the Kafka connection ID is empty. Set an Airflow connection ID, or omit it")
        return kafka

    @model_validator(mode="after")
    def _has_a_registry_for_avro(self) -> KafkaTopicConfig:
        if self.format == "avro" and not self.registry:
            raise ValueError(
                'registry: Avro requires a schema registry. Set its connection ID, as in registry="orders_registry"'
            )
        for name in ("registry", "record") if self.format == "json" else ():
            if getattr(self, name) is not None:
                raise ValueError(f'{name}: this option applies only to Avro. Set format="avro", or remove the option')
        if self.record is not None and not is_record(self.record):
            raise ValueError(f"record: {self.record!r} is not a fully qualified record name, such as shop.Order")
        return self

    @property
    def topics(self) -> tuple[str, ...]:
        """The topics that it writes."""
        return (self.name,)

    @property
    def route_column(self) -> str | None:
        """The column that names each row's topic, if there are several."""
        return None

    @property
    def reached_by(self) -> ReachedBy:
        return "kafka"

    @property
    def registries(self) -> tuple[str, ...]:
        return () if self.registry is None else (self.registry,)

    @property
    def connection(self) -> str | None:
        return self.kafka

    @property
    def address(self) -> str:
        return f"{self.kafka or 'kafka'}:{self.name}"

    @property
    def addresses(self) -> Sequence[str]:
        return [f"{self.kafka or 'kafka'}:{topic}" for topic in self.topics]

    def misfit(self, fields: Sequence[Column], key: Sequence[Column]) -> str | None:
        for column in fields:
            unfit = unfit_for_json(column.type)
            if unfit:
                return f"{self.address}: column {column.name!r}: {unfit}"
        unfit = unfit_for_avro(fields) if self.format == "avro" else None
        if unfit:
            return f"{self.address}: {unfit}"
        if self.key is None:
            return None
        if key:
            names = ", ".join(column.name for column in key)
            return f"{self.address}: records use the sink's key ({names}). Remove the key option"
        keyed = self.keyed(fields)
        if keyed is None:
            known = ", ".join(column.name for column in fields)
            return f"{self.address}: key {self.key!r} is not one of columns: {known}"
        unfit = unfit_for_key(keyed)
        return f"{self.address}: key {self.key!r}: {unfit}" if unfit else None

    def misfit_as_into(self) -> str | None:
        if self.format == "json" and self.route_column is None:
            return None
        return f"Spark cannot write directly into {self.address}, only into one topic in JSON. Use to= for it"

    def keyed(self, fields: Sequence[Column]) -> Column | None:
        """Return the record key column, if any."""
        return next((column for column in fields if column.name == self.key), None)
