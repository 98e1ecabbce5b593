"""The rules for transforms of topics with deletions, which Arrow, DataFrame and SQL transforms share.

An Upsert of a change stream must equal its transform applied to the source table. A change for which the transform
returns no row therefore deletes its key, unless the transform drops deletions because of their flag: such a sink is an
archive. On other topics a filter ignores a record, and only a tombstone that it drops by accident still deletes.

Each kind of transform is probed in its own way. No probe lets a record's result depend on the other records of its
batch, although they can reveal that a transform must be refused.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import StrEnum

from ratchet.errors import TransformError
from ratchet.ledger.topics import of_kafka
from ratchet.sinks.accumulate import Accumulate
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.port import Sink
from ratchet.spec.pipeline import Pipeline

POSITION = ["_partition", "_offset"]


class Obstacle(StrEnum):
    """Why a dropped change cannot become a deletion."""

    OTHER_KEY = "the sink's key or order is not passed on unchanged from the record, with the Kafka key as its key"
    EVENT = "the filter may depend on the event's metadata, and not only on its row (routes can separate topics)"
    OPAQUE = "the transform does not show whether it is meant to ignore deletions"


def deleting_sinks(spec: Pipeline) -> list[Sink]:
    """Return the sinks from which a transform's dropped changes are deleted."""
    return [sink for sink in _transformed(spec) if sink.takes_deletions]


def summing_sinks(spec: Pipeline) -> list[Sink]:
    """Return the sinks that would add a deletion to their totals, unless the transform recognizes it."""
    return [sink for sink in _transformed(spec) if isinstance(sink, Accumulate) and sink.adds_up_records]


def _transformed(spec: Pipeline) -> Sequence[Sink]:
    return sinks_of(spec) if spec.transform and spec.source.deletes else ()


def identifies_row(spec: Pipeline, sink: Sink, origins: Mapping[str, str]) -> bool:
    """Return whether a record identifies its row, given the source column that each sink column passes on."""
    if not origins.keys() >= set(sink.deletes_by):
        return False
    return {origins[name] for name in sink.key_names} == {column.name for column in spec.source.key_columns}


def dropped_change(spec: Pipeline, sink: Sink, partition: int, offset: int, obstacle: Obstacle) -> TransformError:
    return TransformError(
        f"{spec.name}: record {spec.source.title}-{of_kafka(partition)} offset {offset}: the transform returns no row "
        f"for sink {sink.name!r}, which would keep the old row. It cannot be deleted instead, because {obstacle}. "
        "Remove the filter, and return a row with _deleted set to true for each change that it dropped. To keep an "
        "archive instead, begin the transform with a filter that drops the records in which _deleted is true"
    )


def summed_deletions(spec: Pipeline, sink: Sink) -> TransformError:
    return TransformError(
        f"{spec.name}: the transform does not read _deleted, so sink {sink.name!r} would add up every version of a "
        f"row of topic {spec.source.title}, and its deletion. Load the rows into an Upsert and total it with "
        "Accumulate(of=…), or, to add up events, drop the records in which _deleted is true"
    )
