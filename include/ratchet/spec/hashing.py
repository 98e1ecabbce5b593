"""The plan hash of a spec, which must stay the same from one release to the next.

The ledger stores it as part of each transaction's code hash. If it changed with an upgrade, prepared transactions would
be processed again and `verify --recompute` would skip the committed ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import cache
from hashlib import sha256
from inspect import get_annotations
from typing import Any, cast
from weakref import finalize

from pydantic import BaseModel

from ratchet.spec.parts import DeclaredSink

_PIPELINE_FIELDS = {"name", "source", "transform", "sinks", "gates", "private", "committers", "close"}
"""The fields of a pipeline that affect its results."""

_IGNORED_FIELDS = {
    "Topic": "begin name pattern join limits ignored_fields",
    "DeclaredSink": "indexes keep renamed to",
    # A sink whose `of` names another sink is left out entirely.
    "Accumulate": "of",
    "Periods": "every lateness reopen timezone",
    "Lake": "upkeep",
    "Committer": "timeout revisable",
    "UserClassConfig": "timeout revisable",
}
"""The fields of a pipeline's parts that do not affect its results, by class name."""

_ORIGINAL_FIELDS = {
    "Accumulate": "sum min max count",
    "Append": "existing",
    "Arrivals": "min_records max_wait",
    "Avro": "schema registry",
    "CloudEvents": "data",
    "Csv": "rows names header separator null",
    "Debezium": "envelope registry decimals scales times",
    "DeltaLake": "store partition_by",
    "Files": "format partition_by",
    "Iceberg": "partition_by",
    "Json": "rows registry",
    "KafkaTopic": "key kafka format registry record",
    "MaxChange": "over",
    "Pipeline": "transform gates private",
    "Protobuf": "schema message registry",
    "Topic": "key tombstones reader compacted",
    "Upsert": "order",
}
"""The optional fields that version 0.1.0 hashed even at their defaults, by class name. Never add a new field here."""

_hashes: dict[int, str] = {}
"""By the id of each live spec. Specs are frozen, but an attribute would survive `model_copy`."""


def plan_hash(pipeline: BaseModel) -> str:
    """Hash the fields that affect results, omitting those added since version 0.1.0 while they have their default."""
    key = id(pipeline)
    if key not in _hashes:
        finalize(pipeline, _hashes.pop, key, "")
        _hashes[key] = _compute(pipeline)
    return _hashes[key]


def _compute(pipeline: BaseModel) -> str:
    parts = {name: getattr(pipeline, name) for name in _PIPELINE_FIELDS}
    document = pipeline.model_dump_json(include=_PIPELINE_FIELDS, exclude=_exclusions(parts) | _omitted(pipeline))
    return sha256(document.encode()).hexdigest()[:16]


def _exclusions(value: object) -> dict[Any, Any]:
    """Return pydantic's `exclude` argument for a value and everything nested in it."""
    children: Iterable[tuple[object, object]]
    omitted: dict[str, bool] = {}
    if isinstance(value, BaseModel):
        omitted = _omitted(value)
        children = ((name, getattr(value, name)) for name in type(value).model_fields if name not in omitted)
    elif isinstance(value, Mapping):
        children = cast("Mapping[object, object]", value).items()
    elif isinstance(value, list | tuple):
        children = enumerate(cast("Iterable[object]", value))
    else:
        return {}
    return {key: nested for key, child in children if (nested := _is_derived(child) or _exclusions(child))} | omitted


def _is_derived(value: object) -> bool:
    """Whether this is a sink that `migrate` computes from another one, so that adding it needs no replay."""
    return isinstance(value, DeclaredSink) and value.derived_from is not None


def _omitted(model: BaseModel) -> dict[str, bool]:
    """Return the model's own fields that stay out of the hash."""
    ignored, defaults = _rules(type(model))
    unset = (name for name, default in defaults.items() if getattr(model, name) == default)
    return dict.fromkeys((*ignored, *unset), True)


@cache
def _rules(model: type[BaseModel]) -> tuple[set[str], dict[str, object]]:
    """Return the fields of a class that are never hashed, and the defaults at which its newer fields are not."""
    ignored: set[str] = set()
    always = {"kind"}
    for base in model.__mro__:
        if base.__module__.partition(".")[0] == "ratchet":
            ignored.update(_IGNORED_FIELDS.get(base.__name__, "").split())
            always.update(_ORIGINAL_FIELDS.get(base.__name__, "").split())
        else:
            # Version 0.1.0 hashed every field of a user's class.
            always.update(get_annotations(base))
    newer = {name: field for name, field in model.model_fields.items() if not (name in always or field.is_required())}
    return ignored, {name: field.get_default(call_default_factory=True) for name, field in newer.items()}
