"""The Kafka destination, which delivers each commit in one Kafka transaction."""

from __future__ import annotations

import json
import re
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from typing import ClassVar, Literal

from pydantic import field_validator, model_validator

from ratchet.checks.rule import Rule
from ratchet.destinations.compatibility import unfit_for_json, unfit_for_key
from ratchet.destinations.dataset import Dataset
from ratchet.destinations.kafka.avro_schema import is_record, unfit_for_avro
from ratchet.destinations.port import NONE, Destination, Outside, Owner, Registries
from ratchet.spec.columns import Column
from ratchet.spec.destination import ReachedBy
from ratchet.spec.subscription import MARKS

_LEGAL = re.compile(r"[a-zA-Z0-9._-]{1,249}")
TopicFormat = Literal["json", "avro"]
PRODUCER_MAX_BYTES = 1_000_000_000
"""librdkafka's limit for one record."""
_DEFAULT_MAX_BYTES = 1_048_588
"""Kafka's default max.message.bytes."""
_APPEND_HEADER = '{"pipeline":"","txid":999999999,"source":99999,"partition":,"offset":,"n":}'
_KEYED_HEADER = '{"pipeline":"","step":999999999,"txid":999999999}'
"""Record headers, with room for the numbers that a row check does not know."""


class KafkaTopic(Destination, frozen=True):
    """A Kafka topic that receives every row of its sink as a JSON object or an Avro record.

    The topic must exist, and other pipelines and producers may also write to it. Records of one key are in commit order
    within a pipeline, and unordered across pipelines.

    A keyed sink sends the current row of each changed key, or a tombstone, so the compacted topic equals the sink's
    table. The sink's key is then the record key.
    """

    can_revise: ClassVar[bool] = False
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
        if not _LEGAL.fullmatch(name) or name in (".", ".."):
            raise ValueError(
                f"{name!r} is no name of a topic; use up to 249 of a to z, A to Z, 0 to 9, '.', '_' and '-'"
            )
        if name == MARKS:
            raise ValueError(f"{name!r} is the topic in which ratchet notes what it has sent; name another one")
        return name

    @field_validator("kafka")
    @classmethod
    def _is_named(cls, kafka: str | None) -> str | None:
        if kafka == "":
            raise ValueError("name the Airflow connection to Kafka, or leave it out")
        return kafka

    @model_validator(mode="after")
    def _has_a_registry_for_avro(self) -> KafkaTopic:
        if self.format == "avro" and not self.registry:
            raise ValueError(
                "registry: Avro is read by its schema; name the connection of the registry that gets it, as "
                'registry="orders_registry"'
            )
        for name in ("registry", "record") if self.format == "json" else ():
            if getattr(self, name) is not None:
                raise ValueError(f'{name}: that is of Avro; give format="avro", or leave it out')
        if self.record is not None and not is_record(self.record):
            raise ValueError(f"record: {self.record!r} is no full name of a record, such as shop.Order")
        return self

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

    def dataset(self, by: str) -> Dataset:
        return Dataset.of_topic(json.loads(by)["bootstrap.servers"], self.name)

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
            return f"{self.address}: the records' key is that of the sink: {names}; leave key out"
        keyed = self.keyed(fields)
        if keyed is None:
            known = ", ".join(column.name for column in fields)
            return f"{self.address}: key {self.key!r} is not one of columns: {known}"
        unfit = unfit_for_key(keyed)
        return f"{self.address}: key {self.key!r}: {unfit}" if unfit else None

    def keyed(self, fields: Sequence[Column]) -> Column | None:
        """Return the record key column, if any."""
        return next((column for column in fields if column.name == self.key), None)

    def limits(self, owner: Owner) -> Sequence[Rule]:
        return self._rules(owner, _DEFAULT_MAX_BYTES, compacted=False)

    def read_limits(self, owner: Owner, by: str) -> Sequence[Rule]:
        from ratchet.destinations.kafka.marks import Marks

        with Marks(json.loads(by), f"{owner}: {self.address}") as brokers:
            # This reports a missing topic at once, whereas a request for its settings would be retried.
            brokers.topic_id(self.name)
            return self._rules(owner, brokers.longest_record(self.name), compacted=brokers.is_compacted(self.name))

    def _rules(self, owner: Owner, max_bytes: int, *, compacted: bool) -> Sequence[Rule]:
        from ratchet.checks.destination_rules import OutputValues, RecordKey, RecordSize

        header = _KEYED_HEADER if owner.key else _APPEND_HEADER
        size = RecordSize(
            format=self.format,
            key=(self.key,) if self.key else tuple(column.name for column in owner.key),
            max_bytes=min(max_bytes, PRODUCER_MAX_BYTES),
            header_bytes=len(header) + len(owner.pipeline),
            header_has_position=not owner.key,
        )
        key = [RecordKey(column=self.key)] if compacted and self.key else []
        return [OutputValues(format=self.format), *key, size]

    @contextmanager
    def open(self, owner: Owner, by: str, registries: Registries = NONE) -> Generator[Outside]:
        # Loading a spec must not import the Kafka clients.
        from ratchet.destinations.kafka.client import TopicOutside
        from ratchet.destinations.kafka.marks import Marks
        from ratchet.formats.registry.client import Registry

        properties = json.loads(by)
        registry = None if self.registry is None else Registry(self.registry, registries[self.registry])
        with Marks(properties, f"{owner}: {self.address}") as marks:
            outside = TopicOutside(self, owner, properties, marks, registry)
            try:
                yield outside
            finally:
                outside.let_go()
