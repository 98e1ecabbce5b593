"""Chooses the transform of each batch in a pipeline with routes."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import pyarrow as pa

from ratchet.ledger.topics import Topics
from ratchet.spec.pipeline import Pipeline
from ratchet.transforms.tables import TableTransform
from ratchet.values.endpoint import Endpoint


def transform_of(
    spec: Pipeline, topics: Topics, endpoints: Mapping[str, Endpoint]
) -> Callable[[pa.Table], dict[str, pa.Table]]:
    """Return the pipeline's Arrow transform. With routes, each batch must have records of exactly one topic."""
    if not spec.routes:
        return TableTransform(spec, endpoints)
    transforms = {branch.source.title: TableTransform(branch, endpoints) for branch in spec.branches}
    return lambda records: transforms[topics.name(records["_partition"][0].as_py())](records)
