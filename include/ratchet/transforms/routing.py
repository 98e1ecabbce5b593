"""Chooses the transform of each batch in a pipeline with routes."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TypeVar

import pyarrow as pa
import pyarrow.compute as pc

from ratchet.ledger.topics import Topics
from ratchet.ledger.work import SinkOffsets
from ratchet.spec.pipeline import Pipeline
from ratchet.transforms.printed import Printed
from ratchet.transforms.tables import TableTransform
from ratchet.values.endpoint import Endpoint

_Rows = TypeVar("_Rows", pa.Table, pa.RecordBatch)


def transform_of(
    spec: Pipeline,
    topics: Topics,
    endpoints: Mapping[str, Endpoint],
    starts: SinkOffsets,
    printed: Printed | None = None,
    probes: bool = True,
) -> Callable[[pa.Table], dict[str, pa.Table]]:
    """Return the pipeline's Arrow transform. With routes, each batch must have records of exactly one topic."""
    if not spec.routes:
        return TableTransform(spec, endpoints, printed, probes)
    transforms = {branch.source.title: TableTransform(branch, endpoints, printed, probes) for branch in spec.branches}

    def transform(records: pa.Table) -> dict[str, pa.Table]:
        outputs = transforms[topics.name(records["_partition"][0].as_py())](records)
        return {name: from_offsets(rows, starts.get(name, {})) for name, rows in outputs.items()}

    return transform


def from_offsets(rows: _Rows, first: Mapping[int, int]) -> _Rows:
    """Drop the rows that precede their partition's offset in `first`. Invalid positions are left to the writer."""
    if not first:
        return rows
    partitions = rows.column("_partition")
    limits = pa.array([*first.values()], pa.int64()).take(pc.index_in(partitions, pa.array([*first], partitions.type)))
    return rows.filter(pc.fill_null(pc.greater_equal(rows.column("_offset"), limits), True))
