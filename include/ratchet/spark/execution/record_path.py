"""The way from source records to each sink's rows, which jobs, previews and `ratchet.testing` share."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property, partial

import pyarrow as pa

from ratchet.formats.envelope import row_types
from ratchet.ledger.work import SliceWork
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.types import POSITION
from ratchet.sinks.writer import Writer
from ratchet.spark.execution.intake import Intake
from ratchet.spark.execution.tally import Tally
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.transforms import mirror_keys
from ratchet.transforms.printed import Printed
from ratchet.transforms.routing import transform_of
from ratchet.transforms.screen import Screen
from ratchet.transforms.tables import TableTransform, letters, records
from ratchet.values.sightings import Sightings


@dataclass(frozen=True)
class RecordPath:
    """Reads, decodes, transforms and checks records, one batch at a time. It is pickled to Spark's workers."""

    spec: Pipeline
    intake: Intake
    txn_time: datetime
    screen: Screen
    frame_transform: Callable[[pa.Table], dict[str, pa.Table]] | None = None
    """Runs a DataFrame or SQL transform in a test. A job runs those in `frame_lane`, with this intake and screen."""
    frame_clearing_sinks: Callable[[], list[str]] | None = None
    """Returns the sinks in which that transform follows a truncation."""
    probes: bool = True
    """Whether the transform is probed for results that depend on the batch."""
    shared_transform: Callable[[pa.Table], dict[str, pa.Table]] | None = None
    """An Arrow transform that several slices use in turn, so that it is probed only once."""

    @classmethod
    def of(cls, spec: Pipeline, intake: Intake, work: SliceWork) -> RecordPath:
        return cls(spec, intake, work.txn_time, Screen(spec, work.limits, work.topics, work.ledger_url))

    def rows(
        self,
        inputs: Iterator[pa.RecordBatch],
        tally: Tally,
        writer: Writer | None = None,
        printed: Printed | None = None,
    ) -> Iterator[tuple[str, pa.Table]]:
        """Yield a sink's name and some of its rows, dead letters included, and count the records in `tally`.

        A `writer` stores the records that the slice keeps, and the declared sinks' rows are then normalized for it.
        """
        intake = self.intake
        transform = self.frame_transform or self.shared_transform or self.new_transform(printed)
        for opened in intake.opened(inputs, tally, writer):
            # A job plans a DataFrame transform even if no record is valid.
            if opened.rows.num_rows or self.frame_transform:
                good = records(opened.rows, self.txn_time)
                outputs = transform(good)
                if opened.sightings and not intake.must_reproduce:
                    self._check_keys(good, outputs, opened.sightings)
                on_errors = partial(intake.count_rejected, tally)
                yield from self.screen(good, outputs, normalized=writer is not None, on_errors=on_errors).items()
            if opened.dead.num_rows:
                yield DEAD_LETTERS, letters(opened.dead)
        tally.add_clearing_sinks(self._clearing_sinks)

    def new_transform(self, printed: Printed | None = None) -> Callable[[pa.Table], dict[str, pa.Table]]:
        intake = self.intake
        return transform_of(
            self.spec, intake.topics, intake.servers.endpoints, intake.sink_starts, printed, self.probes
        )

    def _check_keys(self, good: pa.Table, outputs: Mapping[str, pa.Table], signs: Sightings) -> None:
        if not (change := mirror_keys.first_change(signs)):
            return
        branch = self._branch(change[0])

        def run(rows: pa.Table) -> dict[str, pa.Table]:
            return (self.frame_transform or TableTransform(branch, self.intake.servers.endpoints).unchecked)(rows)

        for sink in mirror_keys.mirrors(branch):
            if sink.name in outputs and not mirror_keys.has_row_key(branch, sink, good, outputs[sink.name], run):
                raise mirror_keys.other_key(branch, sink, self.intake.topics, change)

    @cached_property
    def _routes(self) -> dict[str, Pipeline]:
        return {branch.source.title: branch for branch in self.spec.branches}

    def _branch(self, partition: int) -> Pipeline:
        return self._routes[self.intake.topics.name(partition)] if self.spec.routes else self.spec

    def _clearing_sinks(self, partition: int) -> list[str]:
        if self.frame_clearing_sinks:
            return self.frame_clearing_sinks()
        branch = self._branch(partition)
        rows = pa.RecordBatch.from_pylist([], pa.schema(row_types(branch.source)))
        return TableTransform(branch, self.intake.servers.endpoints).clearing_sinks(records(rows, self.txn_time))

    def tables(self, inputs: pa.RecordBatch, tally: Tally) -> dict[str, pa.Table]:
        """Return the rows of each sink that is given any, in the order of their records."""
        parts: defaultdict[str, list[pa.Table]] = defaultdict(list)
        for name, rows in self.rows(iter([inputs]), tally):
            parts[name].append(rows)
        tables = {name: pa.concat_tables(each, promote_options="default") for name, each in parts.items()}
        order = [(column.name, "ascending") for column in POSITION]
        return {name: table.sort_by(order) for name, table in tables.items() if table.num_rows}

    def write(
        self, inputs: Iterator[pa.RecordBatch], tally: Tally, writer: Writer, printed: Printed | None = None
    ) -> None:
        """Pass the rows of all sinks to the writer."""
        sinks = {sink.name: sink for sink in sinks_of(self.spec)}
        for name, rows in self.rows(inputs, tally, writer, printed):
            writer.write(sinks[name], rows, normalized=name != DEAD_LETTERS)
