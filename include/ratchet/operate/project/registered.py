"""A suggestion from a schema registry, corrected by sample records, which may have older schemas."""

# pyarrow has no type annotations.
# pyright: reportUnknownMemberType=false, reportUnknownParameterType=false
# pyright: reportUnknownArgumentType=false, reportUnknownVariableType=false

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

import pyarrow as pa  # pyright: ignore[reportMissingTypeStubs]: it has none

from ratchet.errors import RatchetError, SettingsError, SpecError
from ratchet.formats.port import NoRow, Use
from ratchet.formats.registry.client import Registry, Version
from ratchet.formats.registry.framing import Framed, Framing
from ratchet.operate.project.columns import format_of, infer_schema, messages_of
from ratchet.operate.project.correction import correct
from ratchet.operate.project.omissions import outline
from ratchet.operate.project.sampling import Suggestion, decoding, json_objects
from ratchet.spec.types import Struct


def suggest_from_registry(
    connection: str, use: Use, subject: str, message: str | None, columns: str | None, sample: pa.RecordBatch
) -> Suggestion:
    """Infer the format from a subject's latest schema, and the columns too unless they are given."""
    registry = Registry.of(connection, use)
    newest = registry.version(subject)
    messages = messages_of(newest)
    if message is not None and message not in messages:
        raise SettingsError(f"--message {message}: {newest} has {', '.join(messages) or 'no message types'}")
    chosen = message or (messages[0] if len(messages) > 1 else None)
    arguments = {"registry": connection, **({"message": chosen} if chosen else {})}
    kind = format_of(newest)
    sample = sample.filter(sample.column("_value").is_valid())
    values, headers = sample.column("_value"), sample.column("_headers")
    rows = list(_payloads(registry, newest, chosen, values, headers))
    if columns:
        return Suggestion(columns, kind, arguments, sampled_rows=rows)
    offer = infer_schema(newest, message)
    inferred, remarks = offer.columns, [*map(str, offer.remarks)]
    if not inferred:
        raise SpecError(f"cannot infer columns from {newest}: {'; '.join(remarks) or 'it has no fields'}")
    if sample.num_rows:
        # The trial of the finished draft reports such an error.
        with suppress(RatchetError):
            inferred, corrections = correct(inferred, decoding(kind, arguments, use, values, headers))
            remarks += corrections
    notes = (f"columns: {newest}", *remarks)
    return Suggestion(", ".join(map(str, inferred)), kind, arguments, notes, sampled_rows=rows)


def _payloads(
    registry: Registry, newest: Version, message: str | None, values: pa.BinaryArray, headers: pa.ListArray
) -> Iterator[object]:
    """Yield the values if they are JSON, and otherwise an outline of each schema that they were written with."""
    is_json = newest.schema.kind == "JSON"
    frames = Framing("value", "JSON" if is_json else "BINARY", messages=True).framed(values, headers)
    framed = [(f, value) for f, value in zip(frames, values.to_pylist(), strict=True) if isinstance(f, Framed)]
    if is_json:
        yield from (record.payload for record in json_objects([value[frame.start :] for frame, value in framed]))
        return
    for schema_id in dict.fromkeys(frame.schema for frame, _ in framed):
        with suppress(NoRow, RatchetError):
            offer = infer_schema(replace(newest, schema=registry.schema(schema_id)), message)
            if not offer.is_whole:
                yield outline(Struct(offer.members))
            for path in (remark.path for remark in offer.remarks if remark.left_out):
                unsupported: object = None
                for name in reversed(path):
                    unsupported = {name: unsupported}
                yield unsupported
