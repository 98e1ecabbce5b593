"""The registry schemas of one transaction, which take precedence over the registry and its process cache."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping

import msgspec

from ratchet.errors import RegistryUnreachable
from ratchet.formats.port import NoRow
from ratchet.formats.registry.client import RegisteredSchema, SchemaId, SchemaStore
from ratchet.values.endpoint import Endpoint
from ratchet.values.kept_schemas import is_missing, missing


class TransactionSchemas(SchemaStore):
    """Pass this to decoders as their `endpoints`. Schemas that were not `kept` are fetched and added to `new`.

    An id that the registry did not know stays unknown, because it may have been assigned to an unrelated schema since.
    Only a release, which sets `retry_missing`, asks for it again.
    """

    def __init__(
        self,
        endpoints: Mapping[str, Endpoint],
        kept: Mapping[str, str],
        new: dict[str, str] | None = None,
        *,
        retry_missing: bool = False,
    ):
        super().__init__(endpoints)
        self.new = {} if new is None else new
        self._kept, self._retry_missing = kept, retry_missing

    def schema(
        self, connection: str, subject: str, schema_id: SchemaId, fetch: Callable[[], RegisteredSchema]
    ) -> RegisteredSchema:
        key = _key(connection, subject, schema_id)
        kept = self._kept.get(key)
        if key not in self.new and (kept is None or (self._retry_missing and is_missing(kept))):
            try:
                self.add(connection, subject, schema_id, fetch())
            except NoRow as reason:
                self.new[key] = kept or missing(str(reason))
            except RegistryUnreachable:
                if kept is None:
                    raise
                # A lost registry must not block the release of the other dead letters.
                self._retry_missing = False
        answer = self.new.get(key) or self._kept[key]
        if is_missing(answer):
            raise NoRow(json.loads(answer))
        return msgspec.convert(json.loads(answer), RegisteredSchema)

    def has(self, connection: str, subject: str, schema_id: SchemaId) -> bool:
        key = _key(connection, subject, schema_id)
        return key in self.new or key in self._kept

    def add(self, connection: str, subject: str, schema_id: SchemaId, schema: RegisteredSchema) -> None:
        self.new[_key(connection, subject, schema_id)] = json.dumps(msgspec.to_builtins(schema))


def _key(connection: str, subject: str, schema_id: SchemaId) -> str:
    return f"{connection}/{subject}/{schema_id}"
