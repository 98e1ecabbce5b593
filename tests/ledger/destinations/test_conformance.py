"""Kinds of destinations, and one that is no part of ratchet, in the suite that holds them to the port."""

from __future__ import annotations

import json
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pyarrow as pa
import pyarrow.dataset as ds
import pytest
from deltalake import write_deltalake
from pyiceberg.catalog import load_catalog

from ratchet import Files

from .conformance import Case, Conformance, sql_actions
from .direct import FilesHome
from .keyed_places import Place
from .lakes import Where
from .sqlite_file import SqliteFile


@pytest.mark.all
class TestTable(Conformance):
    unsupported = {"into", "requires_txids"}

    @pytest.fixture
    def case(self, elsewhere, tmp_path: Path) -> Case:
        place = Place.of("table", elsewhere, tmp_path)
        return Case(
            place.to,
            place.by,
            lambda names: place.rows(list(names)),
            keeps_own_rows=True,
            **sql_actions(elsewhere.ask, place.to.name),
        )


@pytest.mark.all
class TestDeltaLake(Conformance):
    @pytest.fixture
    def case(self, elsewhere, tmp_path: Path) -> Case:
        place = Place.of("delta", elsewhere, tmp_path)
        return Case(
            place.to,
            place.by,
            lambda names: place.rows(list(names)),
            fill=lambda row: write_deltalake(place.to.name, pa.Table.from_pylist([row])),
            remove=lambda: shutil.rmtree(place.to.name),
        )


@pytest.mark.all
class TestIceberg(Conformance):
    @pytest.fixture
    def case(self, elsewhere, tmp_path: Path) -> Case:
        place = Place.of("iceberg", elsewhere, tmp_path)

        def fill(row):
            with load_catalog("lakehouse", **json.loads(place.by)) as catalog:
                catalog.create_namespace_if_not_exists("sales")
                rows = pa.Table.from_pylist([row])
                catalog.create_table(place.to.name, rows.schema).append(rows)

        def remove():
            with load_catalog("lakehouse", **json.loads(place.by)) as catalog:
                catalog.drop_table(place.to.name)

        return Case(place.to, place.by, lambda names: place.rows(list(names)), fill=fill, remove=remove)


@pytest.mark.all
class TestFiles(Conformance):
    unsupported = {"keyed"}

    @pytest.fixture
    def case(self, tmp_path: Path) -> Case:
        def rows(names) -> list[tuple]:
            found = ds.dataset(tmp_path / "files" / "data", format="parquet").to_table()
            return [tuple(row.values()) for row in found.select(names).to_pylist()]

        return Case(
            Files(str(tmp_path / "files")),
            "",
            rows,
            takes_keys=False,
            fill=lambda row: ds.write_dataset(
                pa.Table.from_pylist([row]), tmp_path / "files" / "data", format="parquet"
            ),
            remove=lambda: shutil.rmtree(tmp_path / "files"),
        )


@pytest.mark.all
class TestFilesInStore(Conformance):
    unsupported = {"keyed"}

    @pytest.fixture
    def case(self, bucket) -> Case:
        home = FilesHome(Where.within(bucket))

        def rows(names) -> list[tuple]:
            foreign = [bucket.ask("GET", key).json() for key in home.stored() if key.endswith("/own.json")]
            return [tuple(row[name] for name in names) for row in (*home.table().to_pylist(), *foreign)]

        return Case(
            home.declared(),
            home.by,
            rows,
            takes_keys=False,
            fill=lambda row: bucket.ask("PUT", f"{home.where.key}/own.json", json.dumps(row).encode()),
            remove=lambda: bucket.empty(home.where.key),
        )


class TestSqliteFile(Conformance):
    unsupported = {"into", "inspectable"}

    @pytest.fixture
    def case(self, tmp_path: Path) -> Case:
        path = str(tmp_path / "sent.db")

        def rows(names) -> list[tuple]:
            with closing(sqlite3.connect(path)) as db:
                return db.execute(f"select {', '.join(names)} from sent").fetchall()  # noqa: S608

        return Case(SqliteFile(path), "", rows)
