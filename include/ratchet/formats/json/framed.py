"""JSON with schema registry framing. The schema must exist, but does not affect decoding."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pyarrow as pa

from ratchet.formats.json.guard import GuardedJson
from ratchet.formats.port import Decoded, NoRow
from ratchet.formats.registry.client import Registry, SchemaId
from ratchet.formats.registry.framing import Framing
from ratchet.spec.columns import Column
from ratchet.values.unfit import excerpt


class RegisteredJson:
    """Strips the framing and passes the payload to a JSON decoder."""

    def __init__(self, decoder: GuardedJson, registry: Registry, framing: Framing):
        self._decoder, self._registry, self._framing = decoder, registry, framing

    @property
    def columns(self) -> tuple[Column, ...]:
        return self._decoder.columns

    def decode(self, values: pa.BinaryArray, headers: pa.ListArray | None = None) -> Decoded:
        """Decode the payloads. A value is rejected if its schema is unknown or is not a JSON Schema."""
        errors: list[str | None] = [None] * len(values)
        kept: list[bytes] = []
        numbers: list[int] = []
        schema_errors: dict[SchemaId, str | None] = {}
        framed = self._framing.framed(values, headers)
        for i, (value, framing) in enumerate(zip(values.to_pylist(), framed, strict=True)):
            reason = str(framing) if isinstance(framing, NoRow) else self._schema_error(framing.schema, schema_errors)
            if isinstance(framing, NoRow) or reason is not None:
                errors[i] = reason
                continue
            kept.append(value[framing.start :])
            numbers.append(i)
        decoded = self._decoder.decode(pa.array(kept, pa.binary()))
        at = np.array(numbers, np.int32)
        for i, error in zip(numbers, decoded.errors.to_pylist(), strict=True):
            errors[i] = error
        parents = pa.array(at[decoded.parents.to_numpy()], pa.int32())
        return replace(decoded, parents=parents, errors=pa.array(errors, pa.string()))

    def all_fields(self, values: pa.BinaryArray, headers: pa.ListArray | None) -> list[object]:
        framed = zip(values.to_pylist(), self._framing.framed(values, headers), strict=True)
        payloads = [value[framing.start :] for value, framing in framed if not isinstance(framing, NoRow)]
        return self._decoder.all_fields(pa.array(payloads, pa.binary()), None)

    def _schema_error(self, schema_id: SchemaId, schema_errors: dict[SchemaId, str | None]) -> str | None:
        """Return the error for a schema id, if any, querying the registry at most once per batch."""
        if schema_id not in schema_errors:
            try:
                kind = self._registry.schema(schema_id).kind
                message = f"the value: schema {schema_id} is of {excerpt(kind)}, wanted one of JSON"
                schema_errors[schema_id] = None if kind == "JSON" else message
            except NoRow as reason:
                schema_errors[schema_id] = str(reason)
        return schema_errors[schema_id]
