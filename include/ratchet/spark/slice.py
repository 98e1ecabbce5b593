"""One slice from its ranges to its vote, by the lane that its transform asks for, on either engine."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial, reduce
from operator import or_

import pyarrow as pa
from pyspark.sql import DataFrame, SparkSession

from ratchet.errors import IncompleteRead, RatchetError, RecordsLost, TopicChanged, UnknownTopic
from ratchet.features.corrections.batches.results import Output
from ratchet.features.corrections.eligibility import retention_advice
from ratchet.features.delivery import direct
from ratchet.features.mirrors import rejected_changes
from ratchet.formats.missing import nearest
from ratchet.ledger.connection import Ledger
from ratchet.ledger.database import iam
from ratchet.ledger.topics import titled
from ratchet.ledger.work import Absent, OffsetRange, SinkVote, SliceToken, SliceWork, Tag, Vote, counted
from ratchet.logs import get_logger, progress_step
from ratchet.planning.sizing import MEASURE_FROM
from ratchet.sinks.lookup import sink_of, sinks_of
from ratchet.sinks.port import Sink
from ratchet.sinks.staging import Staging
from ratchet.sinks.types import POSITION
from ratchet.sinks.writer import Into, Writer, vote_for
from ratchet.source.client_pool import ClientPool
from ratchet.source.kafka import Kafka
from ratchet.source.letters import letters_of
from ratchet.source.offsets import KnownLogs
from ratchet.source.port import Origin
from ratchet.spark import shared_job
from ratchet.spark.cores import cores_of
from ratchet.spark.execution import frame_lane, worker_lane
from ratchet.spark.execution.decode import decode, valid_rows
from ratchet.spark.execution.frame_trial import FrameTrial
from ratchet.spark.execution.intake import Intake, parts_of, spark_source_reason
from ratchet.spark.execution.record_path import RecordPath
from ratchet.spark.execution.screening import screened
from ratchet.spark.execution.statements import sql_errors
from ratchet.spark.execution.tally import Tally
from ratchet.spark.execution.vote import vote_of
from ratchet.spark.failure import explained
from ratchet.spark.losses import report
from ratchet.spark.losses.preview import tally_of
from ratchet.spark.reader import read
from ratchet.spark.result import rows_of
from ratchet.spark.servers import Servers
from ratchet.spark.shared_job import Computed
from ratchet.spark.tasks import part_numbers
from ratchet.spark.writing import encoded, summed
from ratchet.spec.columns import FieldPath
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.spec.subscription import Subscription
from ratchet.transforms.kinds import Kind, kind_of
from ratchet.transforms.lookups import provided
from ratchet.values.endpoint import Endpoint
from ratchet.values.record_set import RecordSet

NOTHING = SinkVote((), 0, 0)
_PLACE = [column.name for column in POSITION]
_STEPS = {
    "start": "checking the topic",
    "work": "reading, transforming and writing",
    "transform": "calling the transform",
    "decode": "reading and decoding",
    "write": "transforming and writing",
    "screen": "writing again without the bad rows",
    "check": "checking the topic",
}


def run_slice(
    spark: SparkSession,
    spec: Pipeline,
    work: SliceWork,
    ledger_url: str,
    servers: Servers,
    clients: ClientPool | None = None,
) -> Vote:
    """Process one slice and return its vote, which the caller casts.

    1. Check that the topic is the planned one and still has the ranges; dead letters and kept records need no Kafka.
    2. Read exactly the ranges, decode, transform and write, in the worker lane or in the DataFrame lane.
    3. Check the positions reached.
    4. Check the topic again: what was read is what was planned only if it did not change meanwhile.

    Raises TransformError, EngineLost, WritingFailed, IncompleteRead, RecordsLost, TopicChanged, Fenced,
    LedgerUnreachable, and Refused with the transform's own reason; then nothing is voted.
    """
    ledger_url, work = iam.renewed(ledger_url), replace(work, ledger_url=iam.renewed(work.ledger_url))
    clock = _Clock()
    with _kafka([work], servers, clients) as client:
        # Step 1
        # Step 4 decides. This look only saves a futile job, which for a small replay costs little more than the look.
        is_brief = bool(clients and work.was_committed) and sum(map(len, work.ranges)) < MEASURE_FROM
        is_brief = is_brief and _instead(spec, work, servers) is None
        with clock.step("start"):
            if not is_brief:
                _check_topic(spec, work, client)
        with (
            _checking_on_error(spec, work, client) if is_brief else nullcontext(),
            provided(spec, servers.endpoints),
            explained(_where(spec, work), _transform(spec), lambda: _check_topic(spec, work, client), spec.private),
        ):
            # Step 2
            votes, tally = dict.fromkeys((sink.name for sink in sinks_of(spec)), NOTHING), Tally()
            if _is_to_be_read(work):
                stagings = _stagings(spec, ledger_url, servers)
                into = Into.of(spec, ledger_url, work, stagings)
                votes, tally = _run(spark, spec, work, into, servers, clock)
            is_measured = spec.adapts_sizes and sum(map(len, work.ranges)) >= MEASURE_FROM
            cores = cores_of(spark) if is_measured else None
        with clock.step("check"):
            # Step 3
            reached = _reached(spec, work, tally, client, servers)
            # Step 4
            kept_tombstones = _check_topic(spec, work, client)
            whole_rows = partial(_whole_rows, spec, work, servers)
            read_again = partial(_read, spec, work, client)
            rejected_changes.check(spec, work, votes[DEAD_LETTERS], tally.signs, read_again, whole_rows)
    report.check(work, tally.losses, tally.drift)
    return replace(
        vote_of(spec, work, votes, tally, _application_id(spark)),
        absent=None if work.selection else _absent(spec, tally),
        reached=reached,
        seconds=clock.seconds,
        kept_tombstones=kept_tombstones,
        cores=cores,
    )


def compute_small(
    spark: SparkSession,
    spec: Pipeline,
    works: Sequence[SliceWork],
    servers: Servers,
    clients: ClientPool | None = None,
    *,
    writes: bool = False,
) -> dict[SliceToken, Computed]:
    """Steps 2 to 4 of `run_slice` for many small slices in one job. With `writes`, `write_computed` must follow.

    A slice that is missing from the result needs a job of its own, which raises its error if it has one.
    """
    groups, results = defaultdict[object, list[SliceWork]](list), dict[SliceToken, Computed]()
    for work in works:
        with suppress(RatchetError):
            if work.is_small and _instead(spec, work, servers) is None:
                groups[work.source].append(replace(work, ledger_url=iam.renewed(work.ledger_url)))
    for group in (each for each in groups.values() if len(each) > 1):
        where = _where(spec, group[0])
        with suppress(RatchetError), _kafka(group, servers, clients) as client:
            started = time.monotonic()
            with provided(spec, servers.endpoints), explained(where, _transform(spec), lambda: None, spec.private):
                computed = shared_job.compute(spark, spec, group, servers, writes=writes)
            by_topics = defaultdict[object, list[SliceWork]](list)
            for work in (each for each in group if each.token in computed):
                by_topics[work.reads_kafka, frozenset(r.topic for r in work.ranges if len(r))].append(work)
            for same in by_topics.values():
                kept_tombstones = _check_topic(spec, replace(same[0], ranges=_ranges(same)), client)
                checked = {"kept_tombstones": kept_tombstones, "application_id": _application_id(spark)}
                checked["seconds"] = round((time.monotonic() - started) / len(group), 3)
                results |= {work.token: replace(computed[work.token], **checked) for work in same}
    return results


def write_computed(spec: Pipeline, work: SliceWork, computed: Computed, ledger_url: str, servers: Servers) -> Vote:
    """Return the vote of a replay's slice from `compute_small`. This process writes the rows that no task has."""
    sinks = sinks_of(spec)
    if computed.report:
        votes, _ = worker_lane.read_reports(spec, [computed.report])
    else:
        with (
            explained(_where(spec, work), _transform(spec), lambda: None, spec.private),
            Writer(Into.of(spec, iam.renewed(ledger_url), work, {}), Tag(-1, 0), sinks, lingers=True) as writer,
        ):
            for sink in (each for each in sinks if each.name in computed.rows):
                writer.write(sink, computed.rows[sink.name])
            votes = {name: vote_for([written] if written.rows else []) for name, written in writer.finish().items()}
    return _vote_of_computed(spec, work, computed, votes, servers, spec.code_hash)


def compute_followers(
    spark: SparkSession, spec: Pipeline, works: Sequence[SliceWork], servers: Servers, clients: ClientPool | None = None
) -> dict[SliceToken, Output]:
    """Return the rows and votes of those followers of a batch that succeed in one job."""
    computed, code_hash = compute_small(spark, spec, works, servers, clients), spec.code_hash
    unwritten = dict.fromkeys((sink.name for sink in sinks_of(spec)), NOTHING)
    return {
        work.token: Output(result.rows, _vote_of_computed(spec, work, result, unwritten, servers, code_hash))
        for work in works
        if (result := computed.get(work.token))
    }


def _vote_of_computed(
    spec: Pipeline, work: SliceWork, computed: Computed, votes: dict[str, SinkVote], servers: Servers, code_hash: str
) -> Vote:
    tally = computed.tally
    return replace(
        vote_of(spec, work, votes, tally, computed.application_id, code_hash),
        absent=None if work.selection else _absent(spec, tally),
        reached=_reached(spec, work, tally, None, servers),
        seconds={"work": computed.seconds},
        kept_tombstones=computed.kept_tombstones,
    )


def failing(
    spark: SparkSession, spec: Pipeline, works: Sequence[SliceWork], ledger_url: str, endpoints: Mapping[str, Endpoint]
) -> dict[str, int]:
    """{error: number} of the records that slices of a release would make dead letters again. Nothing is written."""
    found: Counter[str] = Counter()
    with provided(spec, endpoints), explained(_where(spec, works[0]), _transform(spec), lambda: None, spec.private):
        for work in works:
            _check_losses(spark, spec, work, Servers({}, endpoints), ledger_url)
            dead = _given(spark, spec, replace(work, baseline=None), Servers({}, endpoints), ledger_url).get(
                DEAD_LETTERS
            )
            counts = [] if dead is None else dead.groupBy("error").count().collect()
            found.update({row["error"]: row["count"] for row in counts})
    return dict(found)


def recompute(
    spark: SparkSession, spec: Pipeline, works: Sequence[SliceWork], servers: Servers
) -> dict[str, tuple[int, int]]:
    """{sink: (rows, checksum)} that the slices of a transaction give now, read and transformed once more.

    Nothing is written. The delta of the same code over the same records is the same. Raises what `run_slice` raises.
    """
    ranges = _ranges(works)
    with _again(spark, spec, works, servers) as found:
        sums: dict[str, tuple[int, int]] = {}
        for name, rows in found.items():
            with sql_errors(spec, name):
                sums[name] = summed(rows, sink_of(spec, name), ranges, spec.private)
    return sums


def encode(
    spark: SparkSession,
    spec: Pipeline,
    works: Sequence[SliceWork],
    servers: Servers,
    take: Callable[[Sink, Iterator[bytes]], None],
) -> RecordSet:
    """The same rows themselves: each sink takes them as PostgreSQL's binary COPY has them, in parts of about a MiB.

    Returns the records that the slices of a dated replay have selected.
    """
    ranges, tallies = _ranges(works), list[Tally]()
    with _again(spark, spec, works, servers, tallies=tallies) as found:
        for name, rows in found.items():
            sink = sink_of(spec, name)
            with sql_errors(spec, name):
                take(sink, encoded(rows, sink, ranges, spec.private))
    return reduce(or_, (each.selected for each in tallies), RecordSet())


def given(spark: SparkSession, spec: Pipeline, work: SliceWork, servers: Servers, most: int) -> dict[str, pa.Table]:
    """{sink: the first `most` rows that it is given of a slice}. Nothing is written."""
    with _again(spark, spec, [work], servers, probes=True) as found:
        tables: dict[str, pa.Table] = {}
        for name, rows in found.items():
            with sql_errors(spec, name):
                tables[name] = rows.orderBy(*_PLACE).limit(most).toArrow()
    return tables


def _ranges(works: Sequence[SliceWork]) -> tuple[OffsetRange, ...]:
    return tuple(r for work in works for r in work.ranges)


@contextmanager
def _again(
    spark: SparkSession,
    spec: Pipeline,
    works: Sequence[SliceWork],
    servers: Servers,
    probes: bool = False,
    tallies: list[Tally] | None = None,
) -> Iterator[dict[str, DataFrame]]:
    """{sink: what the slices of a transaction give it}, where they give anything; the topic is the planned one."""
    found: dict[str, list[DataFrame]] = {sink.name: [] for sink in sinks_of(spec)}
    with _kafka(works, servers) as client:

        def check() -> None:
            for work in works:
                _check_topic(spec, work, client)

        check()
        with (
            provided(spec, servers.endpoints),
            explained(_where(spec, works[0]), _transform(spec), check, spec.private),
        ):
            for work in filter(_is_to_be_read, works):
                if (tally := _check_losses(spark, spec, work, servers)) and tallies is not None:
                    tallies.append(tally)
                for name, rows in _given(spark, spec, replace(work, baseline=None), servers, probes=probes).items():
                    found[name].append(rows)
            yield {name: reduce(DataFrame.unionByName, rows) for name, rows in found.items() if rows}
        check()


def _check_losses(
    spark: SparkSession, spec: Pipeline, work: SliceWork, servers: Servers, ledger_url: str = ""
) -> Tally | None:
    """Raise ReplayLoss in a dry run if the slice's job would. Returns the tally if it had to read the records."""
    if not (work.baseline or work.selection):
        return None
    renewed = replace(work, ledger_url=iam.renewed(work.ledger_url))
    tally = tally_of(spec, *_intake(spark, spec, renewed, servers, iam.renewed(ledger_url)))
    report.check(work, tally.losses, tally.drift)
    return tally


def _kafka(
    works: Sequence[SliceWork], servers: Servers, clients: ClientPool | None = None
) -> AbstractContextManager[Kafka | None]:
    """Open a client only if a slice reads Kafka."""
    opening = clients.borrow if clients else Kafka
    return opening(servers.kafka) if any(work.reads_kafka for work in works) else nullcontext()


@contextmanager
def _checking_on_error(spec: Pipeline, work: SliceWork, client: Kafka | None) -> Iterator[None]:
    """If the block fails, report any problem with the topic instead."""
    try:
        yield
    except RatchetError:
        _check_topic(spec, work, client)
        raise


def _read(
    spec: Pipeline, work: SliceWork, client: Kafka, ranges: Sequence[OffsetRange], consume: Callable[..., dict]
) -> dict:
    origins = {name: Origin(0, topic_id, spec.source.compacted) for name, topic_id in work.topics.ids.items()}
    return client.read_records(ranges, origins, spec.source.reader, consume)


def _whole_rows(spec: Pipeline, work: SliceWork, servers: Servers, batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
    return Intake.of(spec, work.topics, servers, None).whole_rows(batch)


def _is_to_be_read(work: SliceWork) -> bool:
    """Not all of it was accepted as lost, perhaps with its topic."""
    return any(map(len, work.ranges))


def _stagings(spec: Pipeline, ledger_url: str, servers: Servers) -> dict[str, Staging]:
    if not any(sink.is_direct for sink in spec.sinks):
        return {}
    with Ledger(ledger_url) as ledger:
        return direct.stagings(ledger, spec, servers.open)


def _run(
    spark: SparkSession, spec: Pipeline, work: SliceWork, into: Into, servers: Servers, clock: _Clock
) -> tuple[dict[str, SinkVote], Tally]:
    """The slice through the lane of its transform."""
    intake, given = _intake(spark, spec, work, servers, into.ledger_url)
    path = RecordPath.of(spec, intake, work)
    if kind_of(spec).only_spark:
        return frame_lane.run(given, spec, intake, work, into, path.screen, clock.step)
    with clock.step("work"):
        task = worker_lane.WriteTask(path, spec.job_hash, into)
        return worker_lane.run(given, task)


def _given(
    spark: SparkSession, spec: Pipeline, work: SliceWork, servers: Servers, ledger_url: str = "", probes: bool = False
) -> dict[str, DataFrame]:
    """What each sink is given of a slice, dead letters among them."""
    ledger_url, work = iam.renewed(ledger_url), replace(work, ledger_url=iam.renewed(work.ledger_url))
    intake, given = _intake(spark, spec, work, servers, ledger_url)
    path = RecordPath.of(spec, intake, work)
    if not kind_of(spec).only_spark:
        return {
            sink.name: worker_lane.rows_of(given, worker_lane.SinkRowsTask(path, sink.name)) for sink in sinks_of(spec)
        }
    decoded = decode(given, intake, spec)
    outputs = frame_lane.apply_transform(spec, work.txn_time, valid_rows(decoded))
    if probes and kind_of(spec) is Kind.FRAMES:
        FrameTrial(spec, work.txn_time, valid_rows(decoded), outputs.is_opaque).run()
    result = outputs.frames
    rows = {sink.name: rows_of(spec, sink, result[sink.name]) for sink in sinks_of(spec)[:-1]}
    rows[DEAD_LETTERS] = frame_lane.dead_letter_rows(spec, decoded, result)
    return screened(spec, path.screen, given, intake, rows)


def _intake(
    spark: SparkSession, spec: Pipeline, work: SliceWork, servers: Servers, ledger_url: str = ""
) -> tuple[Intake, DataFrame]:
    """How tasks read a slice, and the frame that they are given: numbers of parts, or records of Spark's source."""
    instead = _instead(spec, work, servers)
    if instead is not None:
        if spec.source.reader != "spark":
            get_logger().warning(
                f"{_where(spec, work)}: read by Spark's Kafka source, which is slower than the columnar one: {instead}"
            )
        intake = Intake.of(spec, work.topics, servers, None)
        return intake.for_work(work), read(spark, work.ranges, servers.kafka)
    parts = parts_of(work.ranges)
    numbers = part_numbers(spark, len(parts))
    letters = letters_of(work, ledger_url)
    intake = Intake.of(spec, work.topics, servers, parts, letters)
    return intake.for_work(work), numbers


def _instead(spec: Pipeline, work: SliceWork, servers: Servers) -> str | None:
    """Why Spark's Kafka source reads the slice; None where tasks read parts of it."""
    return spark_source_reason(spec.source, servers.kafka) if work.reads_kafka else None


class _Clock:
    """Seconds by step, rounded to milliseconds."""

    def __init__(self) -> None:
        self.seconds: dict[str, float] = {}

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        started = time.monotonic()
        with progress_step(_STEPS[name]):
            yield
        self.seconds[name] = round(time.monotonic() - started, 3)


def _where(spec: Pipeline, work: SliceWork) -> str:
    return f"{spec.name}: transaction {work.token.txid}, slice {work.token.slice}"


def _transform(spec: Pipeline) -> str:
    """The transform as errors name it."""
    transforms = dict.fromkeys(str(each.transform) for each in spec.routes or [spec] if each.transform)
    return " or ".join(transforms) or str(Kind.NONE)


def _check_topic(spec: Pipeline, work: SliceWork, client: Kafka | None) -> timedelta | None:
    """How long Kafka keeps tombstones of a topic that is compacted.

    Raises TopicChanged, RecordsLost, IncompleteRead, or what the client says of a topic that it does not find.
    """
    if client is None or not work.reads_kafka or not _is_to_be_read(work):
        return None
    where, names = _where(spec, work), sorted({r.topic for r in work.ranges if len(r)})
    of = Subscription(tuple(names), compacted=spec.source.compacted)
    try:
        offsets = client.offsets(of, known=KnownLogs(work.topics, work.lineages))
    except UnknownTopic:
        absent = sorted({*names} - client.ids(names).keys())
        if not absent:
            raise
        said = f"Kafka no longer has {titled(absent)}, and the planned records are gone"
        raise UnknownTopic(f"{where}: {said}") from None
    for name in names:
        now, planned = offsets.topics.ids[name], work.topics.ids[name]
        if now != planned:
            raise TopicChanged(
                f"{where}: topic {name} has id {now}, expected {planned}: it was deleted and recreated, and the "
                "planned records are gone"
            )
    for r in work.ranges:
        beginning = offsets.beginning.get(r.partition)
        if len(r) and (beginning is None or beginning > r.from_offset):
            gone = f"{r.where}[{r.from_offset},{min(beginning or r.until_offset, r.until_offset)})"
            effect = (
                "so they cannot be read again" if work.was_committed else "which were planned and not yet committed"
            )
            remedy = "Increase the topic's retention.ms to prevent further losses"
            remedy = retention_advice(spec) if work.was_committed else remedy
            raise RecordsLost(f"{where}: retention has deleted {gone}, {effect}. {remedy}.")
        # Spark would wait for two minutes for what is not there, and read what has come in its place.
        same = offsets.same(r.partition, r.until_offset)
        if len(r) and same < r.until_offset:
            remedy = f" Run `ratchet accept-loss {spec.name} --reason …` to continue with the remaining records."
            raise RecordsLost(
                f"{where}: {r.where} was truncated at offset {same}, for example by an unclean leader election or a "
                f"disk restore, so the planned offsets [{max(same, r.from_offset)},{r.until_offset}) are gone."
                f"{'' if work.was_committed else remedy}"
            )
        if len(r) and offsets.stable[r.partition] < r.until_offset:
            raise IncompleteRead(
                f"{where}: the last stable offset of {r.where} is {offsets.stable[r.partition]}, before the end of "
                f"the planned range {r}; the slice can be retried"
            )
    return offsets.kept_tombstones


def _reached(spec: Pipeline, work: SliceWork, tally: Tally, client: Kafka | None, servers: Servers) -> dict[int, int]:
    """{partition: position reached}; IncompleteRead where records were left out at the end of a range."""
    until: dict[int, int] = {}
    by_spark = _instead(spec, work, servers) is not None
    is_whole = not by_spark and len(tally.parts) == len(parts_of(work.ranges))
    for r in work.ranges:
        # Of a slice that was not read in whole parts nothing is known. Of Spark's source the last record is, and only
        # another reader can say that what follows it are markers and aborted records.
        passed = tally.passed if by_spark else {}
        position = r.until_offset if is_whole else max(r.from_offset, passed.get(r.partition, r.from_offset))
        if position < r.until_offset:
            rest = OffsetRange(r.topic, r.partition, position, r.until_offset)
            if client is None or not work.reads_kafka:
                raise IncompleteRead(f"{_where(spec, work)}: the job stopped before {rest}; the slice can be retried")
            left = client.committed_records_between(rest)
            if left:
                raise IncompleteRead(
                    f"{_where(spec, work)}: the job stopped before {rest}, which holds "
                    f"{counted(left, 'committed record')}; the slice can be retried"
                )
        until[r.partition] = r.until_offset
    return until


def _absent(spec: Pipeline, tally: Tally) -> tuple[Absent, ...] | None:
    """The declared fields that no good message has; None where there was no good message to look at."""
    if not tally.found and not tally.beside:
        return None
    return tuple(
        Absent(column.name, str(column.source), nearest(column.source.names[-1], tally.beside.get(column.name, ())))
        for column in spec.source.columns
        if column.name not in tally.found and isinstance(column.source, FieldPath)
    )


def _application_id(spark: SparkSession) -> str:
    session = getattr(spark, "session_id", None)
    return f"connect {session}" if session else spark.sparkContext.applicationId
