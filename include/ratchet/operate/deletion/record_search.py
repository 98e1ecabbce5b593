"""Finds the kept records that an erasure removes. Memory holds one chunk, and the positions and keys of the matches."""

# PyArrow has no type annotations.
# pyright: reportUnknownMemberType=false, reportUnknownParameterType=false, reportUnknownLambdaType=false
# pyright: reportUnknownArgumentType=false, reportUnknownVariableType=false

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

import pyarrow as pa  # pyright: ignore[reportMissingTypeStubs]
import pyarrow.compute as pc
from sqlalchemy import BigInteger, Connection, func, literal, select, tuple_
from sqlalchemy.dialects.postgresql import ARRAY

from ratchet.errors import IllegalMove
from ratchet.formats.columnar.arrays import Rows
from ratchet.ledger import kept
from ratchet.ledger.connection import Ledger
from ratchet.ledger.record_erasures import Position
from ratchet.ledger.requests import among
from ratchet.ledger.rows import Line
from ratchet.ledger.schema import transactions
from ratchet.ledger.topics import Topics
from ratchet.operate.deletion.record_conditions import Conditions, source_for
from ratchet.operate.deletion.record_matcher import Matcher, mask_of
from ratchet.operate.replays.schemas import endpoints_for
from ratchet.protocol import code_versions
from ratchet.protocol.applied import are_applied
from ratchet.sinks.keys import same_keys
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.planning import lookup, opaque, pairs
from ratchet.sinks.upsert import Upsert
from ratchet.source.kept import reader
from ratchet.spec.pipeline import Pipeline
from ratchet.values.endpoint import Endpoint
from ratchet.values.txids import Txids

MAX_RECORDS = 1_000_000
"""The most records that one command erases."""
_EXAMPLES = 5
_DISTINCTIVE_BYTES = 5
"""A shorter value occurs in other records by chance."""
_Key = tuple[str, bytes]
"""A topic and a Kafka key."""


class Location(NamedTuple):
    txid: int
    partition: int
    offset: int

    def describe(self, topics: Topics) -> str:
        """Return the conditions that select this record."""
        topic, partition = topics.place(self.partition)
        return f"_txid={self.txid} _topic={topic} _partition={partition} _offset={self.offset}"


@dataclass
class Sample:
    """A number of records, and the first few."""

    count: int = 0
    first: list[Location] = field(default_factory=list[Location])

    def add(self, locations: list[Location]) -> None:
        self.count += len(locations)
        self.first = [*self.first, *locations][:_EXAMPLES]

    def describe(self, topics: Topics) -> str:
        listed = "; ".join(each.describe(topics) for each in self.first)
        return listed + ("; …" if self.count > len(self.first) else "")


@dataclass(frozen=True)
class _Chunk:
    txid: int
    topic: str
    records: pa.RecordBatch
    matcher: Matcher | None
    """None if the topic has no route or lacks a column of the conditions."""

    def locations(self, records: pa.RecordBatch, mask: Rows | None = None) -> list[Location]:
        partition, offsets = self.records.column("_partition")[0].as_py(), records.column("_offset").to_numpy()
        return [Location(self.txid, partition, each) for each in (offsets if mask is None else offsets[mask]).tolist()]

    def keys(self, records: pa.RecordBatch, mask: Rows) -> dict[Location, _Key]:
        keys = zip(
            self.locations(records, mask), records.column("_key").filter(pa.array(mask)).to_pylist(), strict=True
        )
        return {at: (self.topic, key) for at, key in keys if key is not None}


class Search:
    """Searches the transactions up to `line.head`. Each is read in its own snapshot, and nothing is locked."""

    def __init__(
        self,
        ledger: Ledger,
        spec: Pipeline,
        line: Line,
        conditions: Conditions,
        endpoints: Mapping[str, Endpoint],
        say: Callable[[str], None],
    ):
        self.spec, self.line, self.conditions = spec, line, conditions
        self._ledger, self._endpoints, self._say = ledger, endpoints, say
        self.matches = set[Location]()
        self.searched = Txids()
        self.skipped_topics = set[str]()
        self.mixed, self.undecodable, self.mentions, self.needed_deletions = Sample(), Sample(), Sample(), Sample()
        self._keys, self._deletions = dict[Location, _Key](), dict[Location, _Key]()
        self._has_deletions = False

    def run(self) -> None:
        """Raises KeptRecordsDamaged, or IllegalMove if there are too many matches."""
        with self._ledger.snapshot() as conn:
            totals, wanted = kept.totals(conn, [self.spec.name]).get(self.spec.name), self.conditions.txids
        if totals:
            self.searched = totals.txids & Txids.between(wanted[0], min(wanted[-1], self.line.head))
        for chunk in self._chunks():
            self._match(chunk)
        if self._has_deletions and self._keys and self.conditions.offset is None:
            self._follow_keys()

    def by_txid(self) -> dict[int, list[Position]]:
        result = defaultdict[int, list[Position]](list)
        for each in sorted(self.matches):
            result[each.txid].append((each.partition, each.offset))
        return dict(result)

    def by_topic(self) -> dict[str, int]:
        return dict(sorted(Counter(self.line.topics.name(each.partition) for each in self.matches).items()))

    def keep_needed_deletions(self, conn: Connection, unreplayable: Txids) -> None:
        """Leave out the deletions without which an Upsert would show a row that this erasure does not remove."""
        if not self.matches or self.conditions.offset is not None:
            return
        needed, keys = set[Location](), set[tuple[int, _Key]]()
        for at, is_deletion, hidden in self._hidden_rows(conn):
            if at.txid in unreplayable or (hidden in self.matches and hidden.txid not in unreplayable):
                continue
            if is_deletion:
                needed.add(at)
            elif at in self._keys:
                # A delta omits a deletion that a later record of its transaction supersedes.
                keys.add((at.txid, self._keys[at]))
        self._keep(needed | {at for at, key in self._deletions.items() if (at.txid, key) in keys} & self.matches)

    def _hidden_rows(self, conn: Connection) -> Iterator[tuple[Location, bool, Location]]:
        """Yield each match in an Upsert's deltas, whether it is a deletion, and each row that it may override."""
        columns = (func.unnest(literal(list(each), ARRAY(BigInteger))) for each in zip(*self.matches, strict=True))
        position = "_txid", "_partition", "_offset"
        matches = select(*(each.label(name) for each, name in zip(columns, position, strict=True))).subquery()
        for sink in (each for each in sinks_of(self.spec) if isinstance(each, Upsert)):
            c, row = sink.delta.c, sink.delta.alias("hidden")
            is_relevant = c._deleted | among(c._txid, list({each.txid for each in self._deletions}))
            has_matches = among(c._txid, list({each.txid for each in self.matches}))
            relevant = select(*c[*sink.key_names, *position, "_deleted"]).where(is_relevant, has_matches).subquery()
            match = pairs(relevant, matches, tuple_(*relevant.c[position]) == tuple_(*matches.c)).subquery("matched")
            is_earlier = opaque(row.c._txid) <= (self.line.head if sink.order else match.c._txid)
            for same_key in same_keys(match, row, sink.key_names):
                hidden = lookup(match, select(*row.c[position]).where(same_key, is_earlier, ~row.c._deleted))
                query = hidden.with_only_columns(*match.c[*position, "_deleted"], *hidden.selected_columns)
                for pair in map(list, conn.execute(query, execution_options={"yield_per": 10_000})):
                    yield Location(*pair[:3]), pair[3], Location(*pair[4:])

    def _match(self, chunk: _Chunk) -> None:
        records = self.conditions.select(chunk.topic, chunk.records)
        if not len(records):
            return
        if not self.conditions.fields:
            self.matches.update(chunk.locations(records))
        elif chunk.matcher is None:
            self.skipped_topics.add(chunk.topic)
        else:
            verdicts = chunk.matcher.compare(records)
            self.matches.update(chunk.locations(records, verdicts.matches))
            self.mixed.add(chunk.locations(records, verdicts.matches & verdicts.others))
            self.undecodable.add(chunk.locations(records, ~verdicts.decoded))
            self._keys |= chunk.keys(records, verdicts.matches)
            self._has_deletions |= bool(verdicts.deletions.any())
            self._note_mentions(chunk, records.filter(pa.array(~verdicts.matches & ~verdicts.deletions)))
        self._check_size(len(self.matches))

    def _note_mentions(self, chunk: _Chunk, records: pa.RecordBatch) -> None:
        text = max(self.conditions.texts, key=len)
        if len(text) >= _DISTINCTIVE_BYTES:
            keys, values = (mask_of(pc.match_substring(records.column(name), text)) for name in ("_key", "_value"))
            self.mentions.add(chunk.locations(records, keys | values))

    def _follow_keys(self) -> None:
        """Add the deletions of the matches' Kafka keys, unless the key also has other customers' records."""
        keys, deletions, shared = set(self._keys.values()), self._deletions, set[_Key]()
        wanted = {
            name: pa.array([key for topic, key in keys if topic == name], pa.binary()) for name in self.by_topic()
        }
        for chunk in self._chunks():
            if chunk.topic not in wanted or chunk.matcher is None:
                continue
            records = chunk.records.filter(pc.is_in(chunk.records.column("_key"), wanted[chunk.topic]))
            verdicts = chunk.matcher.compare(records)
            deletions |= chunk.keys(records, verdicts.deletions)
            shared.update(chunk.keys(records, verdicts.others & ~verdicts.deletions).values())
            self._check_size(len(deletions))
        self.matches.update(at for at, key in deletions.items() if key not in shared)
        self._keep({at for at, key in deletions.items() if key in shared} & self.matches)

    def _keep(self, deletions: set[Location]) -> None:
        self.matches -= deletions
        self.needed_deletions.add(sorted(deletions))

    def _check_size(self, records: int) -> None:
        if records > MAX_RECORDS:
            raise IllegalMove(
                f"{self.spec.name}: more than {MAX_RECORDS:,} records match, so nothing was erased. Check the "
                "conditions, or erase in parts with _partition=N or _txid=FIRST-LAST."
            )

    def _chunks(self) -> Iterator[_Chunk]:
        for txid in self.searched:
            self._say(f"{self.spec.name}: searching transaction {txid} of {self.line.head}")
            with self._ledger.snapshot() as conn:
                if (manifest := kept.manifest(conn, self.spec.name, txid)) is None:
                    self.searched -= Txids.of([txid])
                    continue
                matchers: dict[str, Matcher | None] = {}
                for entry, records in reader.chunks(conn, manifest):
                    topic = self.line.topics.name(entry.partition)
                    if topic not in matchers:
                        matchers[topic] = self._matcher(conn, txid, topic)
                    yield _Chunk(txid, topic, records, matchers[topic])

    def _matcher(self, conn: Connection, txid: int, topic: str) -> Matcher | None:
        spec, conditions = self.spec, self.conditions
        source = source_for(spec, topic) if topic in (conditions.topics or [topic]) else None
        if source is None or not conditions.values_in(source):
            return None
        query = select(transactions.c.code_hash).where(*are_applied(spec.name, txid, txid))
        hashes = list(dict.fromkeys(conn.scalars(query.order_by(transactions.c.revision.desc()))))
        versions = code_versions.load(conn, spec.name, hashes)
        earlier = [versions[each] for each in hashes if each in versions]
        return Matcher(topic, source, conditions, earlier, endpoints_for(conn, spec, txid, self._endpoints))
