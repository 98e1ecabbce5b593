"""Gives a pipeline that an earlier release has loaded its history of fields, from the last committed records."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from sqlalchemy import Connection, func, select, update

from ratchet.errors import IncompleteRead, RecordsLost
from ratchet.ledger.connection import Ledger
from ratchet.ledger.schema import heads, pipelines, ranges
from ratchet.ledger.work import OffsetRange, SliceWork
from ratchet.protocol import renamed_fields
from ratchet.protocol.offsets import generations
from ratchet.source.kafka import Kafka
from ratchet.source.offsets import KnownLogs
from ratchet.source.port import Origin
from ratchet.spark.execution.intake import Intake
from ratchet.spark.execution.tally import Tally
from ratchet.spark.servers import Servers
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.subscription import Subscription
from ratchet.values import field_history
from ratchet.values.field_history import History

SAMPLE, _MINIMUM = 10_000, 250
"""The number of offsets that the partitions share, and the least for each."""


def with_history(spec: Pipeline, work: SliceWork, servers: Servers, client: Kafka | None) -> SliceWork:
    """Return a load's slice with the pipeline's history, which is stored first if there are commits but no history."""
    if work.field_history != {} or work.token.txid == 1 or client is None:
        return work
    with Ledger(work.ledger_url) as ledger:
        with ledger.begin() as conn:
            committed = _committed(conn, spec, work)
        if not committed:
            return work
        histories = field_history.to_json(_read(spec, work, servers, client, committed))
        with ledger.begin() as conn:
            has_none = pipelines.c.pipeline == spec.name, pipelines.c.field_history.is_(None)
            conn.execute(update(pipelines).where(*has_none).values(field_history=histories))
            return replace(work, field_history=renamed_fields.read(conn, spec.name))


def _committed(conn: Connection, spec: Pipeline, work: SliceWork) -> list[OffsetRange]:
    """Return the committed offsets of each partition, unless the pipeline has a history by now."""
    r, p = ranges.c, pipelines.c
    head = select(heads.c.txid).where(heads.c.pipeline == spec.name).scalar_subquery()
    if conn.scalar(select(p.field_history).where(p.pipeline == spec.name)):
        return []
    source = generations.source_of(conn, spec.name, work.token.txid)
    query = select(r.partition, func.min(r.from_offset), func.max(r.until_offset)).group_by(r.partition)
    rows = conn.execute(query.where(r.pipeline == spec.name, r.source == source, r.txid.between(1, head)))
    parts = (OffsetRange(work.topics.name(number), number, first, end) for number, first, end in rows)
    return [part for part in parts if spec.source.wants(part.topic)]


def _read(
    spec: Pipeline, work: SliceWork, servers: Servers, client: Kafka, committed: Sequence[OffsetRange]
) -> Mapping[str, History]:
    """Examine those of the last records that Kafka still has."""
    ids, compacted = client.ids(sorted({part.topic for part in committed})), spec.source.compacted
    origins = {name: Origin(0, each, compacted) for name, each in ids.items() if each == work.topics.ids[name]}
    # Every topic gets an entry, so that this is done only once.
    histories = {branch.source.title: History() for branch in spec.branches}
    if not origins:
        return histories
    offsets = client.offsets(Subscription(tuple(origins), compacted=compacted), known=KnownLogs(work.topics))
    share, sample = max(SAMPLE // len(committed), _MINIMUM), list[OffsetRange]()
    for part in committed:
        end = min(part.until_offset, offsets.stable.get(part.partition, 0))
        if (first := max(part.from_offset, end - share, offsets.beginning.get(part.partition, end))) < end:
            sample.append(replace(part, from_offset=first, until_offset=end))
    intake = replace(Intake.of(spec, work.topics, servers, None), was_committed=True, field_history={})
    examine = partial(_histories, intake)
    try:
        return histories | (client.read_records(sample, origins, spec.source.reader, examine) if sample else {})  # pyright: ignore[reportUnknownMemberType]: pyarrow is untyped
    except RecordsLost as error:
        raise IncompleteRead("committed records expired while they were sampled. The slice can be retried.") from error


def _histories(intake: Any, batches: Iterator[Any]) -> dict[str, History]:
    tally = Tally()
    for opened in intake.decode(batches, tally):
        tally.opened(opened)
    for drift in tally.drift:
        # A field that no record has is left to the check of its spelling.
        findings, absent = tally.fields[drift.topic], {each.field for each in drift.vanished}
        for path in [path for path in findings.first if path.partition(" or ")[0] in absent]:
            del findings.first[path]
            findings.lacks.pop(path, None)
    return {topic: History().extended(findings) for topic, findings in tally.fields.items()}
