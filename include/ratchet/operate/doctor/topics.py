"""Checks of Kafka and of each pipeline's topics: existence, id, lost records and retention."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from datetime import timedelta
from functools import partial

from ratchet.errors import RecordsLost, TombstonesLost, TopicChanged
from ratchet.ledger.connection import Ledger
from ratchet.ledger.rows import Line
from ratchet.ledger.topics import titled
from ratchet.ledger.transactions import read_line
from ratchet.ledger.work import counted
from ratchet.operate.doctor.finding import Check, Finding, Severity, fault, ok, warning
from ratchet.operate.snapshot.lag import lags, topics_asked
from ratchet.protocol import tombstones
from ratchet.protocol.offsets import topics
from ratchet.protocol.offsets.generations import lineages
from ratchet.protocol.plan import check_readable, course_of
from ratchet.source.kafka import Kafka
from ratchet.source.offsets import KnownLogs
from ratchet.source.topics import Topics
from ratchet.spec.pipeline import Pipeline

NEEDED = (2, 8)
"""The first Kafka version with topic ids."""
ENOUGH = 0.25
"""The fraction of its retention period that a record should have left when it is read."""


def checks(kafka: Mapping[str, str], ledger: Ledger | None, specs: Iterable[Pipeline]) -> Iterator[Check]:
    """Yield the checks of the brokers and topics. Without a ledger, omit those that need one."""
    yield Check("kafka", partial(_brokers, kafka))
    needs = frozenset({"kafka"})
    yield Check("kafka-version", partial(_versions, kafka), needs=needs)
    for spec in specs:
        yield Check("topic", partial(_topic, kafka, spec), spec.name, needs)
        if ledger:
            both = needs | {"ledger", "ledger-schema"}
            yield Check("topic-id", partial(_topic_id, kafka, ledger, spec), spec.name, both)
            yield Check("records", partial(_records, kafka, ledger, spec), spec.name, both)
            yield Check("retention", partial(_retention, kafka, ledger, spec), spec.name, both)


def _brokers(kafka: Mapping[str, str]) -> Iterator[Finding]:
    with Kafka(dict(kafka)) as client:
        _ = client.admin
        yield ok("kafka", f"Kafka at {client.servers} is reachable")


def _versions(kafka: Mapping[str, str]) -> Iterator[Finding]:
    with Kafka(dict(kafka)) as client:
        found = client.versions()
    yield from judged_versions(found)


def judged_versions(found: Mapping[int, tuple[int, ...]]) -> Iterator[Finding]:
    """Evaluate each broker's protocol version, which does not distinguish patch releases."""
    old = {node: held for node, held in sorted(found.items()) if held < NEEDED}
    for node, held in old.items():
        said = f"broker {node} uses the protocol of Kafka {_dotted(held)}, which has no topic ids"
        yield fault("kafka-version", said, f"Upgrade the brokers to {_dotted(NEEDED)} or later.")
    if not old:
        spoken = " and ".join(_dotted(held) for held in sorted(set(found.values())))
        yield ok(
            "kafka-version",
            f"{counted(len(found), 'broker uses', 'brokers use')} the protocol of Kafka {spoken} or later",
        )


def _dotted(of: tuple[int, ...]) -> str:
    return ".".join(map(str, of))


def _topic(kafka: Mapping[str, str], spec: Pipeline) -> Iterator[Finding]:
    with Kafka(dict(kafka)) as client:
        offsets = client.offsets(spec.source)
    has, may = ("has", "can") if len(offsets.topics) == 1 else ("have", "can each")
    yield ok("topic", f"{offsets.title} {has} {counted(len(offsets.stable), 'partition')} and {may} be read")
    hangs = offsets.held_back(only_hanging=True)
    if hangs:
        yield warning("topic", hangs, "End that transaction if its producer is gone.")


def _topic_id(kafka: Mapping[str, str], ledger: Ledger, spec: Pipeline) -> Iterator[Finding]:
    line = _line(ledger, spec)
    with Kafka(dict(kafka)) as client:
        told = client.topics(spec.source, line.topics if line else None)
    if line is None:
        yield ok("topic-id", "the pipeline has not run yet")
        return
    try:
        topics.check(spec, line.topics, told)
    except TopicChanged as error:
        remedy = "To start over with this topic, give the pipeline a new name and its sinks new tables."
        if any(spec.source.wants(each.name) for each in line.topics):
            remedy = f"Run `ratchet accept-loss {spec.name} --dry-run --reason …` to see the effect of continuing."
        yield Finding("topic-id", Severity.FAULT, str(error), remedy, error=error.code)
        return
    new = sorted(topics.added(line.topics, told))
    joins = f"; the next run adds {titled([told.names[n] for n in new])}" if new else ""
    are = "has the id" if len(line.topics) == 1 else "have the ids"
    yield ok("topic-id", f"{line.topics.title} {are} recorded in the ledger{joins}")


def _records(kafka: Mapping[str, str], ledger: Ledger, spec: Pipeline) -> Iterator[Finding]:
    line = _line(ledger, spec)
    if line is None:
        yield ok("records", "the pipeline has not run yet")
        return
    with ledger.snapshot() as conn:
        # Read the ledger before Kafka, so that ranges planned in between do not appear to be lost.
        course, known = course_of(conn, line), lineages(conn, spec.name, line.source)
    asked_at = tombstones.now(ledger, spec)
    with Kafka(dict(kafka)) as client:
        offsets = client.offsets(spec.source, known=KnownLogs(line.topics, known))
    if topics.made_again(line.topics, offsets) or topics.gone(spec, line.topics, offsets):
        yield warning("records", "not checked, because a topic was recreated or is missing", "See the topic-id check.")
        return
    try:
        check_readable(spec.name, course, offsets)
        if spec.source.compacted:
            with ledger.snapshot() as conn:
                why = tombstones.missing(conn, line, tombstones.look(asked_at, offsets), course)
            if why:
                raise TombstonesLost(f"{spec.name}: {why}")
    except (RecordsLost, TopicChanged) as error:
        remedy = f"Run `ratchet explain {error.code}` for the remedy."
        yield Finding("records", Severity.FAULT, str(error), remedy, error=error.code)
        return
    yield ok("records", "Kafka still has the records at which the next transaction starts")


def _retention(kafka: Mapping[str, str], ledger: Ledger, spec: Pipeline) -> Iterator[Finding]:
    """Check the retention of all uncommitted records, because a retry may have to read them again."""
    with ledger.snapshot() as conn:
        names = topics_asked(conn, [spec])
    with Topics(dict(kafka)) as brokers, ledger.snapshot() as conn:
        ends = brokers.ends(names)
        found = lags(conn, [spec.name], ends, brokers.times).get(spec.name)
    if found is None:
        yield ok("retention", "the pipeline has not run yet")
        return
    if found.is_made_again or not found.is_told:
        yield warning(
            "retention", "not estimated, because a topic was recreated or is missing", "See the topic-id check."
        )
        return
    if all(each.retention_ms is None and each.retention_bytes is None for each in ends.values()):
        yield ok("retention", "Kafka's retention is unlimited")
        return
    if not found.partitions:
        yield ok("retention", "there are no unread records")
        return
    told = [(part.deleted_at, part) for part in found.partitions if part.deleted_at]
    if not told:
        yield warning(
            "retention", "not estimated: Kafka did not report the records' timestamps", "Run `ratchet doctor` again."
        )
        return
    deleted_at, first = min(told, key=lambda each: each[0])
    left, kept = deleted_at - found.at, deleted_at - (first.oldest_at or found.at)
    place = f"{first.topic}-{first.partition}"
    where = f"{counted(found.records, 'offset is', 'offsets are')} not committed; the oldest record in {place}"
    remedy = "Run the pipeline more often, or increase the topic's retention.ms."
    if left <= timedelta(0):
        yield fault("retention", f"{where} is past its retention, so Kafka may delete it at any time", remedy)
    elif left < kept * ENOUGH:
        yield warning("retention", f"{where} may be deleted in {_span(left)}", remedy)
    else:
        yield ok("retention", f"{where} is retained for at least {_span(left)}")


def _line(ledger: Ledger, spec: Pipeline) -> Line | None:
    with ledger.snapshot() as conn:
        return read_line(conn, spec.name)


def _span(left: timedelta) -> str:
    """Format a duration in its two largest units."""
    minutes = int(left.total_seconds() // 60)
    days, hours = divmod(minutes // 60, 24)
    return f"{days} d {hours} h" if days else f"{hours} h {minutes % 60} min"
