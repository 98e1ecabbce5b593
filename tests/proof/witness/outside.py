"""What destinations have, each read by what others read it with, held against what the ledger's readers see."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

import psycopg
import pyarrow as pa
import pyarrow.dataset as ds

# load_catalog would import the ORM on first use, and SQLAlchemy expressions fail in other threads during that import.
import sqlalchemy.orm  # noqa: F401
from deltalake import DeltaTable
from psycopg import sql
from pyiceberg.catalog import load_catalog

from ratchet import Custom, DeltaLake, Files, Iceberg, KafkaTopic, KafkaTopics, Pipeline, SqlTable, Table, TwoPhase
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.port import Sink
from ratchet.spec.destination import DeclaredDestination
from ratchet.testing import Endpoint
from tests.acceptance.line import committed
from tests.participants.key_files import key_files
from tests.participants.readers import in_mariadb, json_lines

Row = tuple[object, ...]


@dataclass(frozen=True)
class Restores:
    """The documented effects of ledger restores on topics that were then attached with `--from-here`."""

    skipped: Collection[int] = ()
    """The txids that were not delivered."""
    lost: Sequence[tuple[int, range]] = ()
    """The source partition and offsets of lost commits, whose records stay in the topics."""

    def explains_missing(self, row: Mapping[str, object]) -> bool:
        return row["_txid"] in self.skipped

    def explains_extra(self, row: Mapping[str, object], times: int) -> bool:
        return times <= sum(
            row["_partition"] == partition and row["_offset"] in offsets for partition, offsets in self.lost
        )


@dataclass(frozen=True)
class Reach:
    """By what they are read: the ledger's URL, URLs of databases and properties of catalogs by connection, Kafka's."""

    ledger_url: str
    kafka: Mapping[str, str]
    databases: Mapping[str, str]
    catalogs: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    mariadb: Endpoint | None = None
    restores: Restores | None = None


@dataclass(frozen=True)
class Unlike:
    """How many rows a destination has, and how it differs, a line for each row that is lacking or too often there."""

    rows: int
    said: list[str]


def unlike(sink: Sink, to: DeclaredDestination, by: Reach) -> Unlike:
    """What a destination has that readers do not see in the sink, and the other way round, whole rows as a multiset."""
    # Which topic a row is from is not said everywhere.
    columns = [c.name for c in (*sink.declared, *sink.sent) if c.name != "_source"]
    if isinstance(to, KafkaTopic) and sink.key_columns:
        # A record of keys has no position.
        columns = [c for c in columns if c not in ("_partition", "_offset")]
    here = Counter(_table(by.ledger_url, ".".join(sink.table), columns))
    there = Counter(_sent(to, columns, by))
    missing, extra = here - there, there - here
    if restores := by.restores:
        named = {row: dict(zip(columns, row, strict=True)) for row in (*missing, *extra)}
        missing = {row: n for row, n in missing.items() if not restores.explains_missing(named[row])}
        extra = {row: n for row, n in extra.items() if not restores.explains_extra(named[row], n)}
    lacks = [f"{to.address} lacks {row}, {n} times" for row, n in missing.items()]
    too_many = [f"{to.address} has {row}, {n} times too often" for row, n in extra.items()]
    return Unlike(there.total(), lacks + too_many)


def unlike_all(spec: Pipeline, by: Reach) -> Iterator[tuple[Sink, DeclaredDestination, Unlike]]:
    """Compare every destination with its sink, or with the first sink if its own is a direct one."""
    sinks = sinks_of(spec)
    for sink in sinks:
        for to in sink.destinations:
            yield sink, to, unlike(sinks[0] if sink.is_direct else sink, to, by)


def _sent(to: DeclaredDestination, columns: list[str], by: Reach) -> Iterator[Row]:
    """Each row of a destination."""
    match to:
        case Table():
            yield from _table(by.databases[to.database], to.name, columns)
        case KafkaTopic():
            yield from _records(to.name, columns, by)
        case KafkaTopics():
            # A record in the wrong topic must differ from its row, whatever its own value says.
            at = columns.index(to.by)
            for topic in to.topics:
                yield from ((*row[:at], topic, *row[at + 1 :]) for row in _records(topic, columns, by))
        case SqlTable():
            yield from in_mariadb(by.mariadb, f"select {', '.join(columns)} from {to.name}")  # noqa: S608
        case Custom() | TwoPhase():
            rows = key_files(to.target) if isinstance(to, Custom) else json_lines(to.target)
            yield from (tuple(row[name] for name in columns) for row in rows)
        case Files():
            yield from _rows(ds.dataset(f"{to.name}/data", partitioning="hive").to_table(), columns)
        case DeltaLake():
            yield from _rows(DeltaTable(to.name).to_pyarrow_table(), columns)
        case Iceberg():
            table = load_catalog(to.catalog, **by.catalogs[to.catalog]).load_table(to.name)
            found = table.scan().to_arrow()
            names = ["_partition" if name == "_source_partition" else name for name in found.column_names]
            yield from _rows(found.rename_columns(names), columns)


def _table(url: str, name: str, columns: list[str]) -> Iterator[Row]:
    query = sql.SQL("select {} from {}").format(
        sql.SQL(", ").join(map(sql.Identifier, columns)), sql.Identifier(*name.split("."))
    )
    with psycopg.connect(url) as conn:
        yield from conn.execute(query)


def _records(topic: str, columns: list[str], by: Reach) -> Iterator[Row]:
    """Of records that have a position all; of those of a key the last one, as compaction leaves it."""
    last: dict[bytes | None, Row | None] = {}
    for record in committed(dict(by.kafka), topic):
        said = json.loads(dict(record.headers)["ratchet"])
        row = json.loads(record.value) if record.value is not None else {}
        row |= {f"_{name}": number for name, number in said.items()}
        made = tuple(row.get(name) for name in columns)
        if "offset" in said:
            yield made
        else:
            last[record.key] = None if record.value is None else made
    yield from (row for row in last.values() if row is not None)


def _rows(table: pa.Table, columns: list[str]) -> Iterator[Row]:
    return (tuple(row.values()) for row in table.select(columns).to_pylist())
