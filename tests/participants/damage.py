"""Destinations whose rows a test can damage with the store's own tools. Rows are identified by their `id` column."""

import re
from contextlib import closing
from pathlib import Path

import msgspec
import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import DeltaTable, write_deltalake
from pyiceberg.catalog import load_catalog

from ratchet import DeltaLake, Files, Iceberg, SqlTable, Table
from ratchet.testing import Endpoint

from .readers import in_mariadb


class Store:
    endpoints: dict[str, Endpoint] = {}

    def destination(self, name, **options):
        raise NotImplementedError

    def damage(self, name, changed=(), removed=(), doubled=()):
        """Remove and double rows. For each (id, column) in `changed`, take the value of the row with the next id."""
        raise NotImplementedError


class InPostgres(Store):
    DROP_KEY = "alter table {0} drop constraint if exists {0}_pkey"

    def __init__(self, url):
        self.url, self.endpoints = url, {"db": Endpoint(url)}

    def destination(self, name, **options):
        return Table(name, database="db")

    def run(self, statement):
        with psycopg.connect(self.url) as conn:
            conn.execute(statement)

    def damage(self, name, changed=(), removed=(), doubled=()):
        if doubled:
            self.run(self.DROP_KEY.format(name))
        for row, column in changed:
            other = f"select {column} from {name} where id = {row + 1}"  # noqa: S608
            self.run(f"update {name} set {column} = (select * from ({other} limit 1) other) where id = {row}")  # noqa: S608
        for row in removed:
            self.run(f"delete from {name} where id = {row}")  # noqa: S608
        for row in doubled:
            self.run(f"insert into {name} select * from {name} where id = {row}")  # noqa: S608


class InMariaDB(InPostgres):
    DROP_KEY = "alter table {0} drop primary key"

    def __init__(self, shop):
        self.endpoints = {"db": shop}

    def destination(self, name, **options):
        return SqlTable(name, database="db")

    def run(self, statement):
        in_mariadb(self.endpoints["db"], statement)


class InFiles(Store):
    def __init__(self, root: Path, file_format: str):
        self.root, self.format = root, file_format

    def destination(self, name, **options):
        return Files(str(self.root / name), format=self.format, **options)

    def files(self, name):
        return sorted((self.root / name / "data").rglob(f"*.{self.format}"))

    def damage(self, name, changed=(), removed=(), doubled=()):
        for path in self.files(name):
            if self.format == "parquet":
                pq.write_table(_damaged_table(pq.ParquetFile(path).read(), changed, removed, doubled), path)
                continue
            lines = path.read_text().splitlines()
            if self.format == "csv":
                header, *cells = (re.findall(r'((?:"[^"]*")+|[^,]*),', line + ",") for line in lines)
                rows = _damaged([dict(zip(header, row, strict=True)) for row in cells], changed, removed, doubled)
                lines = [lines[0], *(",".join(row.values()) for row in rows)]
            else:
                rows = [msgspec.json.decode(line, type=dict[str, msgspec.Raw]) for line in lines]
                rows = _damaged([{**row, "id": int(bytes(row["id"]))} for row in rows], changed, removed, doubled)
                lines = [msgspec.json.encode(row).decode() for row in rows]
            path.write_text("".join(f"{line}\n" for line in lines))


class InDelta(Store):
    def __init__(self, root: Path):
        self.root = root

    def destination(self, name, **options):
        return DeltaLake(str(self.root / name), **options)

    def damage(self, name, changed=(), removed=(), doubled=()):
        table = DeltaTable(self.root / name)
        write_deltalake(table, _damaged_table(table.to_pyarrow_table(), changed, removed, doubled), mode="overwrite")


class InIceberg(Store):
    def __init__(self, url: str, root: Path):
        uri = url.replace("postgresql:", "postgresql+psycopg:", 1)
        self.properties = {"type": "sql", "uri": uri, "warehouse": f"file://{root}"}
        self.endpoints = {"lake": Endpoint("", extra=self.properties)}

    def destination(self, name, **options):
        return Iceberg(f"shop.{name}", catalog="lake", **options)

    def damage(self, name, changed=(), removed=(), doubled=()):
        with closing(load_catalog("lake", **self.properties)) as catalog:
            table = catalog.load_table(f"shop.{name}")
            table.overwrite(_damaged_table(table.scan().to_arrow(), changed, removed, doubled))


def _damaged_table(table, *damage):
    return pa.Table.from_pylist(_damaged(table.to_pylist(), *damage), table.schema)


def _damaged(rows, changed, removed, doubled):
    by_id = {int(row["id"]): row for row in rows}
    for row, column in changed:
        if row in by_id:
            by_id[row][column] = by_id[row + 1][column]
    return [row for key, row in by_id.items() for _ in range(1 + (key in doubled) - (key in removed))]
