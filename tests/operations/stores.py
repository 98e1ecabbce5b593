"""Each kind of destination as another program sees it, through the store's own library and without product code.

To add a destination, subclass Store and list it in `specs.DESTINATIONS`.
"""

# SQL here contains only names that the test generates.
# ruff: noqa: S608

from __future__ import annotations

import csv
import json
import shutil
from collections.abc import Iterable, Mapping
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from decimal import Decimal
from functools import cached_property
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pymysql
from confluent_kafka import OFFSET_END, Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec
from deltalake import DeltaTable, write_deltalake
from psycopg.rows import dict_row
from pyiceberg.catalog.sql import SqlCatalog

from tests.until import until

from .records import CITIES, Row

FOREIGN = {"customer": "owner", "city": "Zoë", "amount": Decimal("7.25")}
"""The row of a table that existed before the pipeline."""
FOREIGN_TABLE = pa.Table.from_pylist(
    [FOREIGN], pa.schema({"customer": pa.string(), "city": pa.string(), "amount": pa.decimal128(12, 2)})
)


@dataclass
class Site:
    """The locations of one sequence's stores. Connections open on first use, and close with `cleanup`."""

    name: str
    directory: Path
    warehouse_url: str
    mariadb_login: dict[str, Any]
    kafka: str | None
    cleanup: ExitStack

    @cached_property
    def warehouse(self) -> psycopg.Connection:
        return self.cleanup.enter_context(psycopg.connect(self.warehouse_url, autocommit=True, row_factory=dict_row))

    @cached_property
    def mariadb(self) -> pymysql.cursors.DictCursor:
        conn = self.cleanup.enter_context(pymysql.connect(**self.mariadb_login, autocommit=True))
        cursor = conn.cursor(pymysql.cursors.DictCursor)
        cursor.execute(f"create database {self.name} character set utf8mb4")
        self.cleanup.callback(cursor.execute, f"drop database {self.name}")
        conn.select_db(self.name)
        return cursor

    @property
    def catalog_properties(self) -> dict[str, str]:
        uri = self.warehouse_url.replace("postgresql:", "postgresql+psycopg:", 1)
        return {"type": "sql", "uri": uri, "warehouse": f"file://{self.directory}"}

    @cached_property
    def catalog(self) -> SqlCatalog:
        return self.cleanup.enter_context(closing(SqlCatalog("lakehouse", **self.catalog_properties)))


class Store:
    """A destination's table, directory or topic.

    A subclass takes part in more steps if it defines `create_foreign()`, `compact()`, `vacuum()` or `delete(txids)`.
    """

    server = "postgres"
    """The field of `Servers` that it needs."""
    opaque = False
    """Whether ratchet is unable to read its rows."""

    def __init__(self, site: Site, name: str):
        self.site, self.name = site, name

    def rows(self) -> list[Row]:
        return [Row.of(row) for row in self.read()]

    def shown(self, row: Row) -> Row:
        """Return the part of a sink's row that this store keeps."""
        return row

    def read(self) -> Iterable[Mapping[str, Any]]:
        raise NotImplementedError

    def clear(self) -> None:
        """Remove the rows and the commit marker."""
        raise NotImplementedError


class PostgresTable(Store):
    def read(self):
        return self._execute(f"select * from {self.name}") or ()

    def clear(self):
        self._execute(f"drop table {self.name}")
        self._execute(f"delete from ratchet_marks.marks m where m::text ~ '{self.name}\\M'")

    def delete(self, txids):
        self._execute(f"delete from {self.name} where _txid = any(%s)", [txids])

    def create_foreign(self):
        self._execute(
            f"create table {self.name} (customer text, city text, amount numeric(12,2), "
            "_txid bigint, _source smallint, _partition integer, _offset bigint, _n integer)"
        )
        self._execute(f"insert into {self.name} values (%(customer)s, %(city)s, %(amount)s)", FOREIGN)

    def _execute(self, statement, parameters=None):
        with suppress(psycopg.errors.UndefinedTable):
            return self.site.warehouse.execute(statement, parameters, prepare=False)


class MariaDbTable(Store):
    server = "mariadb"

    def __init__(self, site, name):
        super().__init__(site, name)
        self._cursor = site.mariadb

    def read(self):
        has_rows = self._exists(self.name) and self._cursor.execute(f"select * from {self.name}")
        return self._cursor.fetchall() if has_rows else ()

    def clear(self):
        self._cursor.execute(f"drop table if exists {self.name}")
        if self._exists("ratchet_marks"):
            self._cursor.execute("delete from ratchet_marks where destination = %s", [f"shop:{self.name}"])

    def delete(self, txids):
        self._cursor.execute(f"delete from {self.name} where _txid in %s", [txids])

    def create_foreign(self):
        is_mariadb = "MariaDB" in self._cursor.connection.get_server_info()
        text = f"longtext collate utf8mb4_{'nopad' if is_mariadb else '0900'}_bin"
        self._cursor.execute(f"create table {self.name} (customer {text}, city {text}, amount decimal(12,2))")
        self._cursor.execute(f"insert into {self.name} values (%(customer)s, %(city)s, %(amount)s)", FOREIGN)

    def widen(self, column, size):
        # MySQL has no ALTER TABLE IF EXISTS.
        if self._exists(self.name):
            self._cursor.execute(f"alter table {self.name} modify {column} decimal{size}")

    def _exists(self, table):
        return self._cursor.execute("show tables like %s", [table])


class Directory(Store):
    """A store in files, which is read again only if one of them has changed."""

    def __init__(self, site, name):
        super().__init__(site, name)
        # Iceberg's catalog chooses this path for the table `lake.NAME`.
        self.path = site.directory / "lake" / name
        self.path.parent.mkdir(exist_ok=True)
        self._listing, self._rows = {}, []

    def rows(self):
        listing = {path: (stat.st_mtime_ns, stat.st_size) for path in self.path.rglob("*") if (stat := path.stat())}
        if listing != self._listing:
            self._listing, self._rows = listing, super().rows()
        return self._rows

    def clear(self):
        shutil.rmtree(self.path, ignore_errors=True)


def _json_lines(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line, parse_float=Decimal) for line in path.read_text().splitlines()]


class FileTree(Directory):
    def read(self):
        for path in filter(Path.is_file, self.path.glob("data/**/*")):
            partition = dict(unquote(part).split("=", 1) for part in path.parts if part.startswith("city="))
            if path.suffix == ".parquet":
                rows = pq.ParquetFile(path).read().to_pylist()
            elif path.suffix == ".csv":
                rows = csv.DictReader(path.read_text().splitlines(keepends=True))
            else:
                rows = _json_lines(path)
            yield from (row | partition for row in rows)

    def delete(self, txids):
        for path in [path for txid in txids for path in self.path.glob(f"data/*/ratchet_txid={txid}")]:
            shutil.rmtree(path)

    def create_foreign(self):
        (self.path / "data").mkdir(parents=True)
        pq.write_table(FOREIGN_TABLE, self.path / "data" / "owner.parquet")

    def vacuum(self):
        for path in list(self.path.glob("_ratchet/staging/**/*.parquet")):
            path.unlink()


class DeltaLakeTable(Directory):
    def read(self):
        return DeltaTable(self.path).to_pyarrow_table().to_pylist() if any(self.path.glob("_delta_log/*.json")) else ()

    def delete(self, txids):
        DeltaTable(self.path).delete(f"_txid in ({', '.join(map(str, txids))})")

    def create_foreign(self):
        write_deltalake(self.path, FOREIGN_TABLE)

    def compact(self):
        DeltaTable(self.path).optimize.compact()
        DeltaTable(self.path).create_checkpoint()

    def vacuum(self):
        DeltaTable(self.path).vacuum(retention_hours=0, enforce_retention_duration=False, dry_run=False, full=True)


class IcebergTable(Directory):
    @property
    def identifier(self):
        return f"lake.{self.name}"

    def read(self):
        return self._table().scan().to_arrow().to_pylist() if self.site.catalog.table_exists(self.identifier) else ()

    def clear(self):
        if self.site.catalog.table_exists(self.identifier):
            self.site.catalog.drop_table(self.identifier)
        super().clear()

    def delete(self, txids):
        self._table().delete(f"_txid in ({', '.join(map(str, txids))})")

    def create_foreign(self):
        self.site.catalog.create_namespace_if_not_exists("lake")
        self.site.catalog.create_table(self.identifier, FOREIGN_TABLE.schema).append(FOREIGN_TABLE)

    def compact(self):
        table = self._table()
        table.overwrite(table.scan().to_arrow())

    def vacuum(self):
        table = self._table()
        old = [each.snapshot_id for each in table.snapshots() if each != table.current_snapshot()]
        table.maintenance.expire_snapshots().by_ids(old).commit()
        live = {Path(task.file.file_path.removeprefix("file://")) for task in table.scan().plan_files()}
        for path in set(self.path.rglob("*.parquet")) - live:
            path.unlink()

    def _table(self):
        return self.site.catalog.load_table(self.identifier)


class UserFiles(Directory):
    """The directory of a Custom or TwoPhase class."""

    opaque = True

    def read(self):
        return [row for path in self.path.glob("*.jsonl") for row in _json_lines(path)]

    def delete(self, txids):
        for path in list(self.path.glob("*.jsonl")):
            kept = [row for row in _json_lines(path) if row["_txid"] not in txids]
            path.unlink()
            if kept:
                path.write_text("".join(json.dumps(row) + "\n" for row in kept))

    def delete_marker(self):
        (self.path / "marker").unlink()

    def vacuum(self):
        for path in list(self.path.glob("*.tmp")):
            path.unlink()


class Topic(Store):
    server, opaque = "kafka", True

    def __init__(self, site, name):
        super().__init__(site, name)
        self.topics = self._names()
        settings = {"bootstrap.servers": site.kafka, "log_level": 0}
        self._admin = AdminClient(settings)
        for future in self._admin.create_topics([NewTopic(topic, 2, 1) for topic in self.topics]).values():
            future.result(60)
        site.cleanup.callback(lambda: [future.result(60) for future in self._admin.delete_topics(self.topics).values()])
        settings |= {"group.id": "reader", "enable.partition.eof": True, "fetch.wait.max.ms": 10}
        self._settings = settings | {"enable.auto.commit": False, "isolation.level": "read_committed"}
        self._offsets = {(topic, partition): 0 for topic in self.topics for partition in range(2)}
        self._rows = {}
        until("the topics have leaders", self.ends, 60)

    def _names(self):
        return [f"{self.site.name}-{self.name}"]

    def shown(self, row):
        is_changelog = any(isinstance(key, bytes) for key in self._rows)
        return row._replace(partition=None, offset=None) if is_changelog else row

    def ends(self):
        """Return the high watermarks, because a commit returns before its transaction markers are written."""
        futures = self._admin.list_offsets({TopicPartition(*each): OffsetSpec.latest() for each in self._offsets})
        with suppress(KafkaException):
            return {(each.topic, each.partition): future.result(60).offset for each, future in futures.items()}

    def read(self):
        ends = {each: end for each, end in self.ends().items() if end > self._offsets[each]}
        if ends:
            with closing(Consumer(self._settings)) as consumer:
                consumer.assign([TopicPartition(*each, self._offsets[each]) for each in ends])
                while any(self._offsets[each] < end for each, end in ends.items()):
                    self._take(consumer.poll(60))
        return filter(None, self._rows.values())

    def _take(self, message):
        assert message is not None, f"{self.name} has an open Kafka transaction"
        partition = message.topic(), message.partition()
        if message.error():
            assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
            self._offsets[partition] = message.offset()
            return
        self._offsets[partition] = message.offset() + 1
        header = json.loads(dict(message.headers())["ratchet"])
        row = message.value() and json.loads(message.value(), parse_float=Decimal)
        assert not row or row.get("route", message.topic()) == message.topic() or len(self.topics) == 1
        key = message.key() if "step" in header else (partition, message.offset())
        self._rows[key] = row and {f"_{name}": value for name, value in header.items()} | row

    def clear(self):
        self.read()
        for future in self._admin.delete_records(
            [TopicPartition(*each, OFFSET_END) for each in self._offsets]
        ).values():
            future.result(60)
        self._rows = {}


def route(site: Site, city: str) -> str:
    """Return the topic for a city's rows."""
    return f"{site.name}-{CITIES.index(city) % 2}"


class RoutedTopics(Topic):
    """A sequence can have only one, because each record has one route."""

    def _names(self):
        return sorted({route(self.site, city) for city in CITIES})
