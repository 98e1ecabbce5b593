"""Processes many small slices together, because starting a Spark job costs more than such a slice.

Each slice is read, decoded and checked under its own transaction's rules. This is only a shortcut. A slice that fails
or is unusual is left out of the result, and the caller runs its own job for it, which reports any error. Rows that were
written for such a slice are in no vote, like those of a repeated Spark task.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta

import pyarrow as pa
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F
from pyspark.sql.types import BinaryType, LongType, StringType, StructType, TimestampType

from ratchet.errors import RatchetError
from ratchet.ledger.work import SliceToken, SliceWork
from ratchet.sinks.encoding.spans import outside_ranges
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.writer import Into
from ratchet.source.letters import letters_of
from ratchet.spark.execution import frame_lane
from ratchet.spark.execution.decode import Decoding, good_fields, valid_rows
from ratchet.spark.execution.frame_trial import FrameTrial
from ratchet.spark.execution.intake import Intake, parts_of
from ratchet.spark.execution.prefetch import prefetched
from ratchet.spark.execution.record_path import RecordPath
from ratchet.spark.execution.tally import Tally
from ratchet.spark.execution.worker_lane import WriteTask
from ratchet.spark.losses import report
from ratchet.spark.result import rows_of
from ratchet.spark.servers import Servers
from ratchet.spark.version_check import checked
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.transforms.batch_probe import Coverage, null_columns_of
from ratchet.transforms.kinds import Kind, kind_of
from ratchet.values.sightings import Kind as Sighting
from ratchet.values.sightings import Sign

_SLICES_PER_TASK = 50
_SLICES_FOR_TWO_TASKS = 16
_TASK_BYTES = 24 * 2**20
"""A task stops before its rows exceed this size, which bounds the driver's memory."""
_ROWS_PER_RECORD = 20
"""A DataFrame transform that returns more is left to the slices' own jobs, for the same reason."""
_REPORT = " report"
"""Takes the place of a sink's name in a task's result."""
_RESULT = StructType().add("slice", LongType()).add("name", StringType()).add("content", BinaryType())
_TIME = "_txn_time"


@dataclass
class Computed:
    """A slice's rows by sink, or else the `report` of the task that has written them."""

    tally: Tally
    rows: dict[str, pa.Table]
    report: Mapping[str, str] | None
    seconds: float = 0
    """Its share of the job's time."""
    application_id: str = ""
    kept_tombstones: timedelta | None = None


def compute(
    spark: SparkSession, spec: Pipeline, works: Sequence[SliceWork], servers: Servers, *, writes: bool
) -> dict[SliceToken, Computed]:
    """Return the results of those slices that succeed. They must have the same source, and not overlap.

    With `writes`, the tasks write the rows, unless the transform needs DataFrames.
    """
    paths = [RecordPath.of(spec, _intake(spec, work, servers), work) for work in works]
    has_frames = kind_of(spec).only_spark is not None
    targets = [Into.of(spec, work.ledger_url, work, {}) for work in works if writes and not has_frames]
    task = _SlicesTask(paths, spec.job_hash, targets, has_frames)
    contents = defaultdict[int, dict[str, bytes]](dict)
    for row in _numbers(spark, len(paths)).mapInArrow(checked(task, spec), _RESULT).toArrow().to_pylist():
        contents[row["slice"]][row["name"]] = row["content"]
    done: list[tuple[SliceWork, RecordPath, Computed]] = []
    for number, content in sorted(contents.items()):
        cells = json.loads(content.pop(_REPORT))
        rows = {name: pa.ipc.open_stream(data).read_all() for name, data in content.items()}
        result = Computed(Tally.sum([cells["tally"]]), rows, cells if targets else None)
        with suppress(RatchetError):
            report.check(works[number], result.tally.losses, result.tally.drift)
            done.append((works[number], paths[number], result))
    if has_frames:
        # Following a truncation takes further plans.
        done = [each for each in done if Sign(Sighting.TRUNCATION) not in each[2].tally.signs]
        return _transformed(spark, spec, done, servers) if done else {}
    return {work.token: result for work, _, result in done}


def _intake(spec: Pipeline, work: SliceWork, servers: Servers) -> Intake:
    letters = letters_of(work, work.ledger_url)
    return Intake.of(spec, work.topics, servers, parts_of(work.ranges), letters).for_work(work)


def _numbers(spark: SparkSession, slices: int) -> DataFrame:
    return spark.range(0, slices, 1, max(-(-slices // _SLICES_PER_TASK), 1 + (slices >= _SLICES_FOR_TWO_TASKS)))


def _own_numbers(batches: Iterator[pa.RecordBatch]) -> list[int]:
    return [number for batch in batches for number in batch.column(0).to_pylist()]


def _with_records(paths: Sequence[RecordPath]) -> Sequence[RecordPath]:
    intakes = prefetched([path.intake for path in paths])
    return [replace(path, intake=intake) for path, intake in zip(paths, intakes, strict=True)]


def _all_parts(intake: Intake) -> Iterator[pa.RecordBatch]:
    return iter([pa.record_batch({"part": range(len(intake.parts or ()))})])


@dataclass(frozen=True)
class _SlicesTask:
    """Processes slices up to the first that fails. It writes their rows to `targets`, or else returns them."""

    paths: Sequence[RecordPath]
    job_hash: str
    targets: Sequence[Into]
    only_decodes: bool

    def __call__(self, batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        room, numbers = _TASK_BYTES, _own_numbers(batches)
        for number, path in zip(numbers, self._sharing([self.paths[number] for number in numbers]), strict=True):
            try:
                contents, room = (self._write(path, number), room) if self.targets else self._rows(path, room)
            except Exception:
                return
            columns = [[number] * len(contents), [*contents], [*contents.values()]]
            yield pa.record_batch(columns, _RESULT.names)

    def _sharing(self, paths: Sequence[RecordPath]) -> Sequence[RecordPath]:
        paths = _with_records(paths)
        # A writer logs what each slice's transform prints.
        if self.targets or self.only_decodes or any(path.intake.sink_starts for path in paths):
            return paths
        transform = paths[0].new_transform()
        return [replace(path, shared_transform=transform) for path in paths]

    def _write(self, path: RecordPath, number: int) -> dict[str, bytes]:
        (cells,) = WriteTask(path, self.job_hash, self.targets[number])(_all_parts(path.intake))
        return {_REPORT: json.dumps(cells.to_pylist()[0]).encode()}

    def _rows(self, path: RecordPath, room: int) -> tuple[dict[str, bytes], int]:
        """Return a slice's results, and how many bytes of `room` they leave."""
        tally, parts = Tally(), defaultdict[str, list[pa.Table]](list)
        if self.only_decodes:
            path = replace(path, frame_transform=lambda records: {_TIME: records}, frame_clearing_sinks=list)
        for name, rows in path.rows(_all_parts(path.intake), tally):
            if (room := room - rows.nbytes) < 0:
                raise MemoryError
            if name == _TIME:
                tally.null_columns |= null_columns_of(rows)
            elif rows.num_rows:
                parts[name].append(rows)
        contents = {name: _serialized(tables) for name, tables in parts.items()}
        return contents | {_REPORT: json.dumps({"tally": tally.to_json()}).encode()}, room


def _serialized(tables: Sequence[pa.Table]) -> bytes:
    table, stream = pa.concat_tables(tables, promote_options="default").combine_chunks(), pa.BufferOutputStream()
    with pa.ipc.new_stream(stream, table.schema) as writer:
        writer.write_table(table)
    return stream.getvalue().to_pybytes()


@dataclass(frozen=True)
class _DecodingTask:
    """Returns the decoded records of all slices, each with its transaction's time."""

    paths: Sequence[RecordPath]

    def __call__(self, batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        for path in _with_records([self.paths[number] for number in _own_numbers(batches)]):
            time = pa.scalar(path.txn_time, pa.timestamp("us", "UTC"))
            for batch in Decoding(path.intake)(_all_parts(path.intake)):
                yield batch.append_column(_TIME, pa.repeat(time, len(batch)))


def _transformed(
    spark: SparkSession, spec: Pipeline, done: Sequence[tuple[SliceWork, RecordPath, Computed]], servers: Servers
) -> dict[SliceToken, Computed]:
    """Run a DataFrame or SQL transform on the records of all slices, and divide its rows by their positions."""
    tables, results = _frame_rows(spark, spec, done, servers), dict[SliceToken, Computed]()
    if tables is None:
        return {}
    shares = [_share(tables, work) for work, _, _ in done]
    if any(sum(len(share[name]) for share in shares) != len(rows) for name, rows in tables.items()):
        return {}
    for (work, path, result), share in zip(done, shares, strict=True):
        result.rows = {name: rows for name, rows in share.items() if rows.num_rows}
        with suppress(RatchetError):
            if not any(path.screen.inspect(name, result.rows[name])[1] for name in result.rows.keys() - {DEAD_LETTERS}):
                results[work.token] = result
    return results


def _frame_rows(
    spark: SparkSession, spec: Pipeline, done: Sequence[tuple[SliceWork, RecordPath, Computed]], servers: Servers
) -> dict[str, pa.Table] | None:
    """Return each sink's rows, or None if they are too many or may differ from those of the slices' own jobs."""
    paths = [replace(path, intake=_intake(spec, replace(work, baseline=None), servers)) for work, path, _ in done]
    schema = StructType(good_fields(spec.source)).add("_error", StringType()).add(_TIME, TimestampType())
    decoded = _numbers(spark, len(paths)).mapInArrow(checked(_DecodingTask(paths), spec), schema)
    # The checks of plans recognize the records by the alias that a computed column gets.
    good, tallies = valid_rows(decoded), [result.tally for *_, result in done]
    outputs = frame_lane.apply_transform(spec, paths[0].txn_time, good, times=F.coalesce(_TIME))
    records = sum(sum(tally.records.values()) for tally in tallies)
    # Spark's clock is a literal in the plan, so it can be the time of only one transaction.
    if outputs.sets_positions or outputs.reads_clock:
        return None
    if kind_of(spec) is Kind.FRAMES:
        batch = Coverage.sized(records, set[str]().union(*(tally.null_columns for tally in tallies)))
        # A vectorized UDF, or a job on the records, may take one record's `_txn_time` for that of all.
        if not FrameTrial(spec, paths[0].txn_time, good.drop(_TIME), outputs.is_opaque).run_once(batch):
            return None
    frames = {sink.name: rows_of(spec, sink, outputs.frames[sink.name]) for sink in sinks_of(spec)[:-1]}
    if DEAD_LETTERS in outputs.frames or any(result.rows for *_, result in done):
        frames[DEAD_LETTERS] = frame_lane.dead_letter_rows(spec, decoded, outputs.frames)
    limit = _ROWS_PER_RECORD * (records + 1)
    tables = {name: rows.limit(limit).toArrow() for name, rows in frames.items()}
    return None if any(len(rows) == limit for rows in tables.values()) else tables


def _share(tables: Mapping[str, pa.Table], work: SliceWork) -> dict[str, pa.Table]:
    return {
        name: rows.filter(~outside_ranges(rows["_partition"], rows["_offset"], work.ranges)) if len(rows) else rows
        for name, rows in tables.items()
    }
