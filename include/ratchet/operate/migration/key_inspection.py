"""Finds out, once, which undeclared key fields a pipeline committed before they were rejected."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict

from sqlalchemy import Connection, exists, func, select, update

from ratchet.errors import RatchetError
from ratchet.formats.key_sample import undeclared_fields
from ratchet.formats.port import Use
from ratchet.ledger.connection import Ledger
from ratchet.ledger.schema import pipelines, ranges, transactions
from ratchet.ledger.states import State
from ratchet.ledger.transactions import lock_pipeline, read_line
from ratchet.ledger.work import OffsetRange
from ratchet.protocol.versions import key_exemptions
from ratchet.protocol.versions.key_exemptions import STRICT_DECODER, Exemption
from ratchet.source.kafka import Kafka
from ratchet.source.offsets import KnownLogs
from ratchet.spec.key_rule import checked_sources, declared_fields, digest
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.source import DeclaredFormat
from ratchet.values.endpoint import Endpoint

SAMPLE = 100_000
"""The number of offsets to read, which the partitions share equally."""


def inspect_keys(
    ledger: Ledger,
    spec: Pipeline,
    kafka_properties: Callable[[], dict[str, str]],
    endpoints: Callable[[Pipeline], Mapping[str, Endpoint]],
    say: Callable[[str], None],
) -> None:
    """Limit a new exemption to the fields in the pipeline's keys. If they cannot be read, a later call tries again."""
    with ledger.snapshot() as conn:
        exemption = key_exemptions.read(conn, spec.name)
    if exemption is None or exemption.fields is not None:
        return
    fields: dict[str, list[str]] | None = {}
    if checked_sources(spec):
        try:
            with Kafka(kafka_properties()) as kafka:
                fields = _sample(ledger, spec, exemption.until, kafka, endpoints(spec))
        except RatchetError as error:
            say(f"{spec.name}: the Kafka keys were not checked for undeclared fields: {error}")
            return
    if fields is not None:
        with ledger.begin() as conn:
            lock_pipeline(conn, spec.name)
            if key_exemptions.read(conn, spec.name) == exemption:
                _store(conn, spec, exemption.until, fields)


def _sample(
    ledger: Ledger, spec: Pipeline, until: int, kafka: Kafka, endpoints: Mapping[str, Endpoint]
) -> dict[str, list[str]] | None:
    """Read the last records up to transaction `until`, or the next ones if Kafka has deleted those."""
    r, t = ranges.c, transactions.c
    with ledger.snapshot() as conn:
        if (line := read_line(conn, spec.name)) is None:
            return None
        query = select(r.partition, func.min(r.until_offset), func.max(r.until_offset)).group_by(r.partition)
        rows = conn.execute(query.where(r.pipeline == spec.name, r.source == line.source, r.txid <= until))
        loaded: dict[int, tuple[int, int]] = {partition: (start, end) for partition, start, end in rows}
        strict = t.pipeline == spec.name, t.state == State.COMMITTED, t.decoder_version == STRICT_DECODER, t.records > 0
        has_followed_rule = conn.execute(select(exists().where(*strict))).scalar_one()
    offsets = kafka.offsets(spec.source, known=KnownLogs(line.topics))
    share = SAMPLE // max(len(offsets.stable), 1)
    before: list[OffsetRange] = []
    after: list[OffsetRange] = []
    for partition, stable in offsets.stable.items():
        start, end = (min(max(each, offsets.beginning[partition]), stable) for each in loaded.get(partition, (0, 0)))
        before.append(offsets.range(partition, max(start, end - share), end))
        after.append(offsets.range(partition, end, min(stable, end + share)))
    fields = _undeclared(spec, kafka, before, endpoints)
    return fields if fields or has_followed_rule else _undeclared(spec, kafka, after, endpoints) or None


def _undeclared(
    spec: Pipeline, kafka: Kafka, sample: Sequence[OffsetRange], endpoints: Mapping[str, Endpoint]
) -> dict[str, list[str]]:
    """Return the undeclared key fields of each topic that has keys in the sample."""
    fields: dict[str, set[str]] = {}
    for source in checked_sources(spec):
        assert isinstance(source.key, DeclaredFormat), "only structured keys are checked"
        for part in sample:
            if len(part) and source.wants(part.topic) and (keys := kafka.read_keys(part)):
                use = Use("key", endpoints, part.topic)
                fields.setdefault(part.topic, set()).update(undeclared_fields(source.key, use, keys))
    return {
        topic: sorted(name if name.isprintable() and not spec.private else digest(name) for name in names)
        for topic, names in fields.items()
    }


def _store(conn: Connection, spec: Pipeline, until: int, fields: Mapping[str, Sequence[str]]) -> None:
    t, stored = transactions.c, None
    if sources := checked_sources(spec):
        # Transactions that began before the inspection were not checked either.
        unchecked = t.pipeline == spec.name, t.decoder_version > STRICT_DECODER, t.state != State.ABORTED
        last = conn.execute(select(func.max(t.txid)).where(*unchecked)).scalar() or 0
        stored = asdict(Exemption(max(until, last), fields, sorted(declared_fields(*sources))))
    conn.execute(update(pipelines).where(pipelines.c.pipeline == spec.name).values(key_exemption=stored))
