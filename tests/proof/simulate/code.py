"""The versions of a pipeline's code, and what each makes of a record."""

from __future__ import annotations

from functools import cache, partial
from random import Random
from typing import cast

from ratchet import Accumulate, Upsert
from ratchet.sinks.port import Sink
from ratchet.spec.parts import DeclaredSink
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from tests.proof.reference import LATEST, NEWEST, PER_TOPIC, ROWS, TOTALS, Make, transform
from tests.proof.simulate.bad_rows import defect_of
from tests.proof.simulate.shapes import SHAPES, SIZES

VERSIONS = ("one", "two", "bad")
"""The code's versions; of the last one every record is a dead letter, which a gate may not let pass."""
_FOR_NULL = {"k": "", "at": 0}


@cache
def spec_of(shape: str, number: int, version: str, size: str) -> Pipeline:
    """A shape's spec of this number with a version of the code, and the limits of a size, which are no part of it."""
    limits = {"max_records": SIZES[size].max_records, "slice_records": SIZES[size].slice_records}
    spec, code = SHAPES[shape].specs[number], {"transform": f"tests.proof.reference:{version}"}
    routes = [route.model_copy(update=code) for route in spec.routes]
    return spec.model_copy(update=limits | ({"routes": routes} if routes else code))


_ALL = [
    (spec_of(name, number, version, "few"), version)
    for name, shape in SHAPES.items()
    for number in range(len(shape.specs))
    for version in VERSIONS
]
OF_CODE = {spec.code_hash: (spec, version) for spec, version in _ALL}
"""{code hash: the spec and the version of the code}."""


def make_of(spec: Pipeline, version: str) -> Make:
    """What a version of the code makes of a record for the sinks of a spec, after the row checks."""
    return _all_dead if version == "bad" else partial(_some, spec, version)


def unchecked_of(spec: Pipeline, version: str) -> Make:
    """Return the same before the row checks: a bad record has a row in every sink, and one of them has a defect."""
    return _all_dead if version == "bad" else partial(_unchecked, spec, version)


def _unchecked(spec: Pipeline, version: str, partition: int, offset: int) -> dict[str, list[dict]]:
    spec = _fed_by(spec, partition)
    expected = _some(spec, version, partition, offset)
    defect = defect_of(spec, version, partition, offset) if DEAD_LETTERS in expected else None
    if defect is None:
        return expected
    values = {"k": f"{partition}-x", **dict.fromkeys(("a", "at", "a_sum", "a_min", "a_max", "n"), 1)}
    rows = {
        sink.name: [_row(sink, values | {"_deleted": False} if isinstance(sink, Upsert) else values, version)]
        for sink in spec.sinks
    }
    rows[defect.sink][0] |= defect.values
    return rows


def _some(spec: Pipeline, version: str, partition: int, offset: int) -> dict[str, list[dict]]:
    spec, made = _fed_by(spec, partition), transform(version, partition, offset)
    if DEAD_LETTERS in made:
        defect = defect_of(spec, version, partition, offset)
        return {DEAD_LETTERS: [{"error": defect.error}]} if defect else made
    b = f"{version} {(partition + offset) % 2}"
    # The key of a First, which has duplicates within and between transactions.
    key = {"k": Random(f"id {version} {partition} {offset}").choice("abcdefg")}
    return {sink.name: [_row(sink, key | row, b) for row in made.get(_like(sink), [])] for sink in spec.sinks}


def _fed_by(spec: Pipeline, place: int) -> Pipeline:
    """Return the spec with only the sinks to which a job writes this place's records."""
    sinks = spec.routes[place // PER_TOPIC].sinks if spec.routes else spec.sinks
    return spec.model_copy(update={"routes": [], "sinks": [sink for sink in sinks if not sink.derived_from]})


def _like(sink: DeclaredSink) -> str:
    """The sink of the reference that is given the same rows."""
    if isinstance(sink, Accumulate):
        return TOTALS
    if isinstance(sink, Upsert):
        return NEWEST if sink.order else LATEST
    return ROWS


def _row(sink: DeclaredSink, row: dict, b: str) -> dict:
    """What a sink declares of a row."""
    declared = {column.name for column in cast(Sink, sink).declared} | {"_deleted"}
    # The reference has null keys and orders, which only the defects may have here.
    row = row | {name: _FOR_NULL[name] for name in sink.deletes_by if row[name] is None}
    return {k: v for k, v in {**row, "b": None if row.get("_deleted") else b}.items() if k in declared}


def _all_dead(partition: int, offset: int) -> dict[str, list[dict]]:
    return {DEAD_LETTERS: [{"key": None, "value": b"?", "headers": None, "error": "the code is bad"}]}
