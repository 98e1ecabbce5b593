"""Finds the registry schemas that kept records refer to."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from typing import Literal

import pyarrow as pa
import pyarrow.compute as pc

from ratchet.errors import RatchetError
from ratchet.formats.port import Decoder, NoRow, Use
from ratchet.formats.registry.client import Registry
from ratchet.formats.registry.framing import Framing
from ratchet.formats.registry.kept import TransactionSchemas
from ratchet.formats.unwrapping import decoder_of
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.source import DeclaredFormat

_Part = Literal["value", "key"]
_MAX_MISSES = 3
"""Binary keys can look like schema ids, so the search of a subject ends after this many failed requests."""


class SchemaCollector:
    """Adds the schemas of source batches to `schemas.new`. `topic_of` names a partition's topic."""

    def __init__(self, schemas: TransactionSchemas, topic_of: Callable[[int], str]):
        self._schemas, self._topic_of = schemas, topic_of
        self._misses = Counter[tuple[str, str]]()

    def add_all(self, spec: Pipeline, batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Pass batches through that nothing else decodes. Raises the registry's errors, as a load would."""

        @cache
        def decoders(topic: str, part: _Part) -> list[Decoder]:
            formats = (getattr(each.source, part) for each in spec.branches if each.source.wants(topic))
            registered = (each for each in formats if isinstance(each, DeclaredFormat) and each.connections)
            return [decoder_of(each, Use(part, self._schemas, topic)) for each in registered]

        for batch in batches:
            for topic, part, records in self._parts(batch):
                for decoder in decoders(topic, part):
                    decoder.decode(records[f"_{part}"], records["_headers"])
            self.add_unused(batch)
            yield batch

    def add_unused(self, batch: pa.RecordBatch) -> None:
        """Add the schemas that only a later spec may need, such as those of keys that this one does not decode."""
        for topic, part, records in self._parts(batch):
            subject = f"{topic}-{part}"
            connections = [each for each in self._schemas.registries if self._misses[each, subject] < _MAX_MISSES]
            framing = Framing(part, "BINARY", messages=True)
            ids = framing.candidates(records[f"_{part}"], records["_headers"]) if connections else []
            for connection in connections:
                for schema_id in (each for each in ids if not self._schemas.has(connection, subject, each)):
                    try:
                        schema = Registry(connection, self._schemas[connection], subject).fetch(schema_id)
                        self._schemas.add(connection, subject, schema_id, schema)
                    except NoRow:
                        self._misses[connection, subject] += 1
                    except RatchetError:
                        # The load itself does not need this schema.
                        self._misses[connection, subject] = _MAX_MISSES
                    if self._misses[connection, subject] >= _MAX_MISSES:
                        break

    def _parts(self, batch: pa.RecordBatch) -> Iterator[tuple[str, _Part, pa.RecordBatch]]:
        partitions = pc.unique(batch["_partition"]).to_pylist()
        for partition in partitions:
            records = batch if len(partitions) == 1 else batch.filter(pc.equal(batch["_partition"], partition))
            for part in ("value", "key"):
                column = records[f"_{part}"]
                if column.null_count < len(column):
                    present = records.filter(column.is_valid()) if column.null_count else records
                    yield self._topic_of(partition), part, present
