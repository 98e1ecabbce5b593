"""Reads a Spark task's share of a slice, with the columnar reader or from Spark's Kafka source."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import cache

import pyarrow as pa
import pyarrow.compute as pc

from ratchet.errors import IncompleteRead, MisreadValue, SettingsError
from ratchet.formats.connect.producers import TRUNCATION
from ratchet.formats.envelope import Envelope, Opened, needs_value_in_every_row
from ratchet.formats.suspect_times import TimeChecks
from ratchet.ledger.baseline import Commit, by_owner
from ratchet.ledger.selection import RecordSelection
from ratchet.ledger.times.cutoff import Cutoff
from ratchet.ledger.topics import PER_TOPIC, Topics
from ratchet.ledger.work import MOST_PARTS, PART_OFFSETS, OffsetRange, SinkOffsets, SliceWork, divided
from ratchet.sinks.lookup import applies_whole_stream, sinks_of
from ratchet.sinks.port import Sink
from ratchet.sinks.writer import Writer
from ratchet.source.coalescing import coalesce
from ratchet.source.fetch.reader import ColumnarSource
from ratchet.source.kept.source import KeptSource
from ratchet.source.kept.writer import ChunkWriter
from ratchet.source.letters import Letters
from ratchet.source.port import Origin
from ratchet.source.properties import check_for_spark, unfit_for_columnar
from ratchet.spark import truncated_keys
from ratchet.spark.execution.event_times import date_zones
from ratchet.spark.execution.fields import FieldRules, TaskFields
from ratchet.spark.execution.kept_schemas import with_kept_schemas
from ratchet.spark.execution.late import reject_late
from ratchet.spark.execution.routing import reject_unrouted, split_by_topic
from ratchet.spark.execution.selection import by_event_time, by_kafka_time, has_rows, owned
from ratchet.spark.execution.tally import Tally
from ratchet.spark.losses.comparison import Comparisons
from ratchet.spark.losses.dead_letters import DeadLetters
from ratchet.spark.servers import Servers
from ratchet.spec.change_streams import is_from_connector
from ratchet.spec.event_time import EventColumn
from ratchet.spec.key_rule import needs_whole_key
from ratchet.spec.periods import Periods
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.spec.source import DeletionColumns, Topic
from ratchet.spec.types import Date, Timestamp
from ratchet.transforms.routing import from_offsets
from ratchet.values.record_set import RecordSet


@dataclass(frozen=True)
class Intake:
    """The settings with which tasks read and decode a slice. They are pickled to the workers.

    `topics` are those of the plan. With `parts`, a task's input is part numbers, and it reads those parts itself;
    otherwise its input is records. A release reads from `letters` instead of Kafka.
    """

    topic: Topic
    topics: Topics
    servers: Servers
    key_required: bool
    parts: tuple[tuple[OffsetRange, ...], ...] | None
    private: bool = False
    letters: Letters | None = None
    deletions: DeletionColumns | None = None
    was_committed: bool = False
    repeat_value: bool = True
    header_texts: bool = False
    whole_key: bool = False
    finds_flattened: bool = False
    cutoff: Cutoff | None = None
    routes: Mapping[str, Intake] | None = None
    """The decoding settings of each route, by topic."""
    sinks: tuple[Sink, ...] = ()
    has_transform: bool = False
    event_column: EventColumn | None = None
    close: Periods | None = None
    replay: SliceWork | None = None
    """The slice, if its records are compared with what earlier formats read."""
    kept: KeptSource | None = None
    """The kept records that are read instead of Kafka."""
    keeps: bool = False
    with_schemas: SliceWork | None = None
    """The slice, if it has kept registry schemas."""
    sink_starts: SinkOffsets = field(default_factory=dict)
    field_rules: FieldRules | None = None
    offsets: tuple[int, ...] | None = None
    """If set, only records with one of these offsets are decoded, in any partition."""
    mirrored: bool = False
    selection: RecordSelection | None = None
    txn_time: datetime | None = None
    prefetched: Callable[[Sequence[OffsetRange]], Iterator[pa.RecordBatch]] | None = None
    """Yields a part's records, if the task has already read them."""

    @classmethod
    def of(
        cls,
        spec: Pipeline,
        topics: Topics,
        servers: Servers,
        parts: tuple[tuple[OffsetRange, ...], ...] | None,
        letters: Letters | None = None,
    ) -> Intake:
        """Return the intake that a pipeline's sinks need."""
        needs_key = any(sink.needs_key for sink in spec.sinks)
        branches = spec.branches if spec.routes else []
        return cls(
            spec.source,
            topics,
            servers,
            needs_key,
            parts,
            spec.private,
            letters,
            spec.deletion_columns,
            repeat_value=needs_value_in_every_row(spec),
            header_texts=spec.transform is not None,
            whole_key=needs_whole_key(spec),
            finds_flattened=not is_from_connector(spec.source) and any(sink.takes_deletions for sink in spec.sinks),
            routes={branch.source.title: cls.of(branch, topics, servers, None) for branch in branches},
            has_transform=spec.transform is not None,
            mirrored=not spec.routes and applies_whole_stream(spec),
            event_column=spec.event_column,
            close=spec.close and spec.close.in_pipeline(spec.timezone),
            sinks=tuple(sink for sink in sinks_of(spec) if sink.name != DEAD_LETTERS),
        )

    def for_work(self, work: SliceWork) -> Intake:
        """Return an intake with the rules of this slice's transaction."""
        return replace(
            self,
            was_committed=work.was_committed,
            cutoff=work.cutoff,
            txn_time=work.txn_time,
            replay=work if work.baseline else None,
            kept=work.kept and KeptSource(work.ledger_url, work.kept, work.ranges),
            keeps=work.keeps,
            selection=work.selection,
            sink_starts=work.sink_starts,
            field_rules=FieldRules.of(work, hides_reasons=self.private and self.has_transform),
            with_schemas=work if work.schemas else None,
            routes={topic: route.for_work(work) for topic, route in (self.routes or {}).items()},
        )

    def restricted_to(self, source: Topic) -> Intake:
        """Return an intake that skips the ranges of other routes, if tasks read the ranges themselves."""
        if not self.routes or self.parts is None or source.is_several:
            return self
        return replace(self, parts=tuple(tuple(r for r in part if source.wants(r.topic)) for part in self.parts))

    @property
    def must_reproduce(self) -> bool:
        """Whether this is an erasure or a recomputation, which no later check may stop."""
        return self.was_committed and not self.replay

    def __repr__(self) -> str:
        # The servers' settings hold passwords, and Spark may print a plan.
        return f"Intake({self.topic.title}, {self.parts})"

    def batches(self, inputs: Iterator[pa.RecordBatch], tally: Tally) -> Iterator[pa.RecordBatch]:
        """Yield a task's records, and count them in `tally`."""
        if self.parts is None:
            for batch in inputs:
                if batch.num_rows:
                    tally.read(batch)
                    tally.passed_by(batch)
                    yield batch
            return
        for numbers in inputs:
            for number in numbers.column(0).to_pylist():
                if self.parts[number]:
                    yield from self.read_part(self.parts[number], tally)
                tally.parts.add(number)

    def keeping(
        self, inputs: Iterator[pa.RecordBatch], tally: Tally, writer: Writer | None
    ) -> Iterator[pa.RecordBatch]:
        """Yield the `batches`. If the slice keeps its records, also store them in the writer's transaction."""
        chunks = ChunkWriter(writer.keep) if writer and self.keeps else None
        for batch in self.batches(inputs, tally):
            if chunks:
                chunks.write(batch)
            yield batch
        if chunks:
            tally.kept = chunks.finish()

    def read_part(self, ranges: Sequence[OffsetRange], tally: Tally) -> Iterator[pa.RecordBatch]:
        """Yield a part's records. Raises IncompleteRead if the reader stops before the end of a range."""
        stored = self.letters or self.kept
        if read := self.prefetched or (stored.read if stored else None):
            for batch in read(ranges):
                tally.read(batch)
                yield batch
            return
        compacted = self.topic.compacted
        origins = {name: Origin(0, topic_id, compacted) for name, topic_id in self.topics.ids.items()}
        limit = None if self.was_committed else self.topic.limits.batch_bytes
        reader = ColumnarSource(self.servers.kafka, origins, batch_bytes=limit).read(ranges)
        try:
            for batch in coalesce(reader):
                tally.read(batch)
                yield batch
        finally:
            reader.close()
        tally.warn(
            f"Skipped {each}, for which Kafka returned no records, as if compaction had removed the end of the log. If "
            "a consumer finds records there, publish their keys again."
            for each in reader.skipped
        )
        for r in ranges:
            position = reader.reached.get(r.place, r.from_offset)
            if position < r.until_offset:
                raise IncompleteRead(f"the source stopped at offset {position} of {r}. The slice can be retried.")

    def _topic_names(self, partitions: pa.Int32Array) -> pa.StringArray:
        """Return the topic name for each of the pipeline's partition numbers."""
        numbers = partitions.to_numpy() // PER_TOPIC
        return pa.array(self.topics.names, pa.string()).take(pa.array(numbers))

    def opened(self, inputs: Iterator[pa.RecordBatch], tally: Tally, writer: Writer | None = None) -> Iterator[Opened]:
        """Yield a task's decoded rows and dead letters in batches, and count them in `tally`."""
        batches = self.keeping(inputs, tally, writer)
        if self.offsets is not None:
            wanted = pa.array(self.offsets, pa.int64())
            batches = filter(len, (batch.filter(pc.is_in(batch["_offset"], wanted)) for batch in batches))
        if self.selection:
            batches = self._selected(batches, self.selection, tally)
        for piece in self.decode(batches, tally, check_times=True, rules=self.field_rules):
            opened = reject_late(piece, self.cutoff)
            tally.add_period_times(opened, self.close)
            tally.opened(opened)
            yield opened

    def _selected(
        self, batches: Iterator[pa.RecordBatch], selection: RecordSelection, tally: Tally
    ) -> Iterator[pa.RecordBatch]:
        """Yield the records whose time is in the periods, as the current format or their owner's reads it."""
        column, current = self.event_column, replace(self, replay=None)
        groups = (
            (records, later, [current._as_read_by(each) or current for each in commits])
            for records, later, commits in by_owner(selection.owners)
        )
        earlier = [group for group in groups if any(each is not current for each in group[2])]
        for batch in batches:
            if column is None:
                mask = by_kafka_time(batch, selection)
            else:
                pieces = list(current.decode(iter([batch]), tally))
                for piece in pieces:
                    tally.add_event_times(piece, column)
                mask = by_event_time(batch, pieces, column, selection.periods)
                for records, later, intakes in earlier:
                    rest = owned(batch, records, later) & ~mask
                    for number, intake in enumerate(intakes, 1):
                        own = batch.filter(rest)
                        decoded = list(intake.decode(iter([own]))) if len(own) else []
                        # A record that a commit could not decode belongs to the next release, if there is one.
                        is_owner = has_rows(own, decoded) | (number == len(intakes))
                        mask[rest] = is_owner & by_event_time(own, decoded, column, selection.periods)
                        rest[rest.copy()] = ~is_owner
            if len(chosen := batch.filter(mask & ~selection.erased.mask(batch))):
                tally.selected |= RecordSet.of_rows(chosen)
                yield chosen

    def _as_read_by(self, commit: Commit) -> Intake | None:
        """Return an intake with a commit's formats, or None if they give no other event times than the current."""

        def earlier(route: Intake) -> Intake:
            topic = commit.source(route.topic.title, route.topic, self.servers.endpoints) or route.topic
            times = {each.name for each in topic.columns if isinstance(each.type, Date | Timestamp)}
            is_other = topic != route.topic and self.event_column is not None and self.event_column.name in times
            return replace(route, topic=topic, repeat_value=False, sinks=()) if is_other else route

        if not self.routes:
            return None if (intake := earlier(self)) is self else intake
        routes = {topic: earlier(route) for topic, route in self.routes.items()}
        is_same = all(routes[topic] is self.routes[topic] for topic in routes)
        return None if is_same else replace(self, routes=routes, sink_starts={})

    def whole_rows(self, batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
        """Yield the rows and deletions of those records that take no value from an earlier one.

        A truncation that the sinks apply follows as a row without a key.
        """
        routes = {topic: replace(route, mirrored=False) for topic, route in (self.routes or {}).items()}
        for piece in replace(self, mirrored=False, routes=routes).decode(iter([batch])):
            yield piece.rows.filter(piece.rows["_key"].is_valid())
            if piece.dead.num_rows:
                route = (self.routes or {}).get(self.topics.name(piece.dead["_partition"][0].as_py()), self)
                is_truncation = pc.and_(pc.starts_with(piece.dead["error"], TRUNCATION), piece.dead["_key"].is_null())
                yield from [piece.dead.filter(is_truncation)] if route.mirrored else ()

    def count_rejected(self, tally: Tally, errors: Mapping[tuple[int, int], str]) -> None:
        """Count the records that a sink cannot hold, given their errors by partition and offset."""
        if self.field_rules and self.field_rules.samples:
            for (partition, _), error in errors.items():
                route = self.routes[self.topics.name(partition)] if self.routes else self
                tally.sample_of(route.topic.title).reject(1, error)

    def tally(self, inputs: Iterator[pa.RecordBatch]) -> Tally:
        """Decode a task's records, and return only their statistics."""
        tally = Tally()
        for _ in self.opened(inputs, tally):
            pass
        return tally

    def decode(
        self,
        batches: Iterator[pa.RecordBatch],
        tally: Tally | None = None,
        *,
        check_times: bool = False,
        rules: FieldRules | None = None,
    ) -> Iterator[Opened]:
        """Decode batches, and add losses and warnings to `tally`. With routes, each result has only one topic.

        With `check_times`, `tally` gets the event times, and then a time in another unit makes a dead letter. Such a
        record thus has the same date as in a scan or a selection, which do not check.

        Raises:
            MisreadValue: `check_times` is set, and a time that decides dates outside UTC has no zone.
        """
        routes, tally = self.routes, tally or Tally()
        dead_letters = self.replay and DeadLetters(self.replay)
        endpoints, find_schemas = with_kept_schemas(self.with_schemas, self.servers.endpoints, tally)

        @cache
        def decoders(topic: str) -> tuple[Envelope, Comparisons | None, Intake, TimeChecks]:
            intake = replace(routes[topic], was_committed=self.was_committed) if routes else self
            intake = replace(intake, servers=replace(self.servers, endpoints=endpoints), txn_time=self.txn_time)
            comparison = intake._comparison(dead_letters) if dead_letters else None
            return intake.envelope(), comparison, intake, intake.time_checks()

        @cache
        def fields(topic: str) -> TaskFields | None:
            envelope, _, route, _ = decoders(topic)
            return rules and TaskFields(rules, route.topic, envelope.parser, tally, private=self.private)

        first_offsets = self._first_offsets()
        for batch in batches:
            for topic, records in (
                split_by_topic(from_offsets(batch, first_offsets), self.topics) if routes else [("", batch)]
            ):
                if routes and topic not in routes:
                    unrouted = reject_unrouted(topic, records)
                    tally.add_event_times(unrouted, self.event_column if check_times else None)
                    yield unrouted
                    continue
                envelope, comparison, route, times = decoders(topic)
                for piece in envelope.open_in_pieces(records):
                    for row, problem in times.problems(records, piece.rows) if check_times else ():
                        partition, offset = (piece.rows[name][row].as_py() for name in ("_partition", "_offset"))
                        raise MisreadValue(f"record {self.topics.said(partition)} offset {offset}: {problem}")
                    if check_times:
                        tally.add_event_times(piece, self.event_column)
                        piece = times.reject_wrong_units(piece)
                    if comparison:
                        tally.lost(comparison.losses(records, piece))
                    if piece.cut and not self.must_reproduce:
                        truncated_keys.check(route.topic, self.topics, route.sinks, route._lenient_envelope, records)
                    yield task_fields.apply(piece) if (task_fields := fields(topic)) else piece
            find_schemas(batch)

    def _first_offsets(self) -> dict[int, int]:
        """Return the offsets before which no sink of a route takes records, so that they need not be decodable."""
        offsets: dict[int, int] = {}
        for route in (self.routes or {}).values() if self.sink_starts else ():
            starts = [self.sink_starts.get(sink.name, {}) for sink in route.sinks]
            offsets |= {p: min(each.get(p, 0) for each in starts) for p in starts[0]}
        return offsets

    def _comparison(self, dead_letters: DeadLetters) -> Comparisons:
        def envelope(topic: Topic) -> Envelope:
            return replace(self, topic=topic, private=False, repeat_value=False, sinks=()).envelope()

        assert self.replay is not None, "only a revision is compared"
        unused = self.deletions.unused if self.deletions else ()
        return Comparisons(
            self.replay,
            self.topic,
            self.sinks,
            self.servers.endpoints,
            unused,
            envelope,
            self._lenient_envelope,
            dead_letters,
            has_transform=self.has_transform,
        )

    def _lenient_envelope(self, topic: Topic) -> Envelope:
        return Envelope(
            topic,
            endpoints=self.servers.endpoints,
            topics_of=self._topic_names,
            was_committed=True,
            repeat_value=False,
            header_texts=False,
            mirrored=self.mirrored,
            txn_time=self.txn_time,
        )

    def time_checks(self) -> TimeChecks:
        zones = date_zones(self.event_column, self.close)
        return TimeChecks(self.topic, zones, lambda topic, records: self._lenient_envelope(topic).open(records).rows)

    def envelope(self) -> Envelope:
        return Envelope(
            self.topic,
            key_required=self.key_required,
            whole_key=self.whole_key,
            finds_flattened=self.finds_flattened and not self.was_committed,
            private=self.private,
            endpoints=self.servers.endpoints,
            topics_of=self._topic_names,
            deletions=self.deletions,
            place_of=self.topics.place,
            was_committed=self.was_committed,
            repeat_value=self.repeat_value,
            header_texts=self.header_texts,
            mirrored=self.mirrored,
            strict=not self.was_committed,
            txn_time=self.txn_time,
        )


def spark_source_reason(topic: Topic, kafka: Mapping[str, str]) -> str | None:
    """Return the reason to use Spark's Kafka source, or None to use the columnar reader.

    The choice depends only on the spec and the connection, so every attempt makes the same one, and a read error never
    causes a fallback. Raises SettingsError if Spark's source cannot read the topic either.
    """
    reason = 'the spec sets reader="spark"' if topic.reader == "spark" else unfit_for_columnar(kafka)
    if reason is not None:
        if topic.compacted:
            raise SettingsError(
                f"topic {topic.title} is compacted, but this connection requires Spark's Kafka source, which treats "
                f"compacted records as lost: {reason}. Correct the connection."
            )
        check_for_spark(kafka)
    return reason


def parts_of(ranges: Sequence[OffsetRange]) -> tuple[tuple[OffsetRange, ...], ...]:
    """Split a slice into parts of nearly equal size."""
    total = sum(map(len, ranges))
    count = max(1, min(MOST_PARTS, round(total / PART_OFFSETS)))
    return tuple(divided(ranges, -(-total // count))) if total else ()
