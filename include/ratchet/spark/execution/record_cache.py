"""The first job of the DataFrame path, which reads a slice once and leaves its decoded rows in Spark's cache.

The job also stores the kept records and the decoder's dead letters. If Spark computes a partition again, its writers
are orphans like those of any repeated task.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import astuple, dataclass, replace

import pyarrow as pa
import pyarrow.compute as pc
from pyspark import TaskContext
from pyspark.errors import PySparkException
from pyspark.sql import DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import StringType, StructType

from ratchet.formats.envelope import RECORD
from ratchet.ledger.work import Tag
from ratchet.sinks.lookup import sink_of
from ratchet.sinks.port import Sink
from ratchet.sinks.writer import Into, Writer, Written
from ratchet.spark.cache_markers import marked
from ratchet.spark.execution.decode import frame_schema, good_fields
from ratchet.spark.execution.intake import Intake
from ratchet.spark.execution.tally import Tally
from ratchet.spark.tasks import collect
from ratchet.spark.version_check import checked
from ratchet.spark.withholding import withholding
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.transforms.batch_probe import null_columns_of
from ratchet.transforms.result import ESCAPED_NUL, GIVEN_UP
from ratchet.transforms.tables import letters

_ROW = "_row"
"""All decoded columns as one struct, which Spark caches with a single copy and without statistics."""
_REPORT = "_tally"
"""The column that is set only in the extra row that ends a task's output."""
_OMIT_RECORD = "ratchet-omit-record"
"""A job tag, because the plan must not change once the transform has been called on it."""


@dataclass(frozen=True)
class ReadTask:
    intake: Intake
    into: Into
    dead_letters: Sink

    @property
    def private(self) -> bool:
        return self.intake.private

    @withholding
    def __call__(self, batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Yield the valid rows, and then a row with the tally and the writer of the dead letters."""
        task, tally = TaskContext.get(), Tally()
        assert task is not None
        omits_record = _OMIT_RECORD in (task.getLocalProperty("spark.job.tags") or "")
        with Writer(self.into, Tag(task.partitionId(), task.taskAttemptId()), [self.dead_letters]) as writer:
            for opened in replace(self.intake, header_texts=not omits_record).opened(batches, tally, writer):
                if opened.dead.num_rows:
                    writer.write(self.dead_letters, self._letters(opened.dead))
                if count := opened.rows.num_rows:
                    tally.row_bytes = max(tally.row_bytes, opened.rows.nbytes // count)
                    tally.null_columns |= null_columns_of(opened.rows)
                    columns = dict(zip(opened.rows.schema.names, opened.rows.columns, strict=True))
                    if omits_record:
                        columns["_record"] = pa.nulls(count, RECORD)
                    yield pa.record_batch(
                        {_ROW: pa.record_batch(columns).to_struct_array(), _REPORT: pa.nulls(count, pa.string())}
                    )
            written = writer.finish()[DEAD_LETTERS]
        row = pa.struct({name: kind for name, kind in frame_schema(self.intake.topic).items() if name != "_error"})
        yield pa.record_batch(
            {_ROW: pa.nulls(1, row), _REPORT: pa.array([json.dumps([tally.to_json(), astuple(written)])])}
        )

    def _letters(self, dead: pa.RecordBatch) -> pa.Table:
        """Give the reasons the form that `letters_of` gives them, which a recomputation compares."""
        table = letters(dead)
        errors = pa.repeat(GIVEN_UP, len(table)) if self.private else pc.replace_substring(table["error"], *ESCAPED_NUL)
        return table.set_column(table.schema.get_field_index("error"), "error", errors)


@dataclass(frozen=True)
class RecordCache:
    decoded: DataFrame

    @property
    def rows(self) -> DataFrame:
        """The rows, in which an omitted `_record` is null."""
        return self.decoded.where(F.col(_REPORT).isNull()).select(f"{_ROW}.*")

    def fill(self, *, omit_record: bool) -> tuple[Tally, list[Written]]:
        """Run the job, and return its tally and the writers of its dead letters.

        `_record` has the raw bytes, and is usually larger than all other columns together. Spark cannot prune it.
        """
        spark = self.decoded.sparkSession
        if omit_record:
            spark.addTag(_OMIT_RECORD)
        try:
            rows = collect(self.decoded.select(_REPORT).where(F.col(_REPORT).isNotNull()))
        finally:
            if omit_record:
                spark.removeTag(_OMIT_RECORD)
        reports = [json.loads(row[_REPORT]) for row in rows]
        writers = [Written(*written) for _, written in reports]
        return Tally.sum(tally for tally, _ in reports), [each for each in writers if each.rows]


@contextmanager
def record_cache(source: DataFrame, spec: Pipeline, intake: Intake, into: Into) -> Iterator[RecordCache]:
    """Declare the cache without filling it, and release it after the block."""
    task = ReadTask(intake, into, sink_of(spec, DEAD_LETTERS))
    schema = StructType().add(_ROW, StructType(good_fields(intake.topic))).add(_REPORT, StringType())
    with marked(source, into.ledger_url, into.token) as records:
        decoded = records.mapInArrow(checked(task, spec), schema).persist()
        try:
            yield RecordCache(decoded)
        finally:
            with suppress(PySparkException):  # A lost session raises its own error elsewhere.
                decoded.unpersist()
