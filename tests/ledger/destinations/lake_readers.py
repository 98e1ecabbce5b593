"""Three independent readers that filter a Delta Lake or Iceberg table, and return column `a` of the matching rows."""

# ruff: noqa: S608 (the statements contain only the tests' own values)

from __future__ import annotations

import operator
import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from importlib.resources import files
from pathlib import Path
from unittest.mock import patch

import duckdb
import pyarrow.dataset as ds
from py4j.java_gateway import GatewayParameters, JavaGateway, launch_gateway
from pyiceberg.expressions import EqualTo, GreaterThan, IsNull, LessThan
from sqlalchemy import make_url

from ratchet.dev.stack import CHECKOUT
from ratchet.dev.stack.prerequisites import java

from .direct import DeltaHome, IcebergHome

Lake = DeltaHome | IcebergHome
JARS = CHECKOUT / ".jars" / "lakes"
_PYTHON = {"=": operator.eq, "<": operator.lt, ">": operator.gt}
_ICEBERG = {"=": EqualTo, "<": LessThan, ">": GreaterThan}


@dataclass(frozen=True)
class Filter:
    """A comparison, or IS NULL if there is no value."""

    column: str
    comparison: str = "="
    value: object = None

    def matches(self, row: dict) -> bool:
        cell = row.get(self.column)
        if self.value is None:
            return cell is None
        return cell is not None and _PYTHON[self.comparison](cell, self.value)

    def sql(self, timestamp_type: str) -> str:
        match self.value:
            case None:
                return f"{self.column} is null"
            case datetime():
                literal = f"{timestamp_type} '{self.value}'"
            case date():
                literal = f"date '{self.value}'"
            case float():
                literal = f"cast('{self.value}' as double)"
            case Decimal():
                literal = f"cast('{self.value:f}' as decimal(38,18))"
            case bytes():
                literal = f"unhex('{self.value.hex()}')"
            case str():
                literal = f"'{self.value}'"
            case _:
                literal = f"{self.value}"
        return f"{self.column} {self.comparison} {literal}"


def read_with_arrow(home: Lake, filters: Sequence[Filter], int96_unit: str = "ns") -> Iterator[list[int]]:
    if isinstance(home, DeltaHome):
        options = ds.ParquetReadOptions(coerce_int96_timestamp_unit=int96_unit)
        dataset = home.where.delta().to_pyarrow_dataset(parquet_read_options=options)
        for each in filters:
            field = ds.field(each.column)
            condition = field.is_null() if each.value is None else _PYTHON[each.comparison](field, each.value)
            yield dataset.to_table(["a"], condition)["a"].to_pylist()
    else:
        table = home.loaded()
        for each in filters:
            condition = (
                IsNull(each.column) if each.value is None else _ICEBERG[each.comparison](each.column, each.value)
            )
            yield table.scan(condition, ("a",)).to_arrow()["a"].to_pylist()


def read_with_duckdb(home: Lake, filters: Sequence[Filter]) -> Iterator[list[int]]:
    if isinstance(home, DeltaHome):
        extensions, source = ["delta"], f"delta_scan('{home.where.name}')"
    else:
        extensions, source = ["avro", "iceberg"], f"iceberg_scan('{home.loaded().metadata_location}')"
    with duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1}) as connection:
        for name in extensions:
            folder = files(f"duckdb_extension_{name}") / "extensions" / f"v{duckdb.__version__}"
            connection.load_extension(f"{folder}/{name}.duckdb_extension")
        for each in filters:
            yield [
                a for (a,) in connection.execute(f"select a from {source} where {each.sql('timestamptz')}").fetchall()
            ]


class Spark:
    """A local session of the Spark in `.jars/lakes`, which is another release than the installed pyspark."""

    def __init__(self, session, jvm):
        self._session, self._jvm, self._catalog_uri = session, jvm, None

    def sql(self, statement: str) -> list:
        """Run a statement, and return the first column of its result."""
        return [row.get(0) for row in self._session.sql(statement).collect()]

    def read(self, home: Lake, filters: Sequence[Filter]) -> Iterator[list[int]]:
        for each in filters:
            yield self.sql(f"select a from {self.name_of(home)} where {each.sql('timestamp')}")

    def compact(self, home: Lake) -> None:
        before = home.data_files()
        if isinstance(home, DeltaHome):
            self.sql(f"optimize {self.name_of(home)}")
        else:
            arguments = f"table => '{home.name}', options => map('rewrite-all', 'true')"
            self.sql(f"call {self._catalog(home)}.system.rewrite_data_files({arguments})")
        assert home.data_files() > before

    def changes(self, home: IcebergHome, since_ms: int) -> list[int]:
        name = f"{self.name_of(home)}.changes"
        rows = self._session.read().option("start-timestamp", str(since_ms)).table(name).collect()
        return sorted(row.getAs("a") for row in rows)

    def begin_rewrite(self, home: IcebergHome):
        """Copy a data file, and return the uncommitted operation with which `rewrite_data_files` would swap it in."""
        name, iceberg = self.name_of(home), self._jvm.org.apache.iceberg
        table = iceberg.spark.Spark3Util.loadIcebergTable(self._session, name)
        old = table.currentSnapshot().addedDataFiles(table.io()).iterator().next()
        path = old.location().removeprefix("file://")
        new = iceberg.DataFiles.builder(table.spec()).copy(old).withPath(shutil.copy(path, f"{path}.parquet")).build()
        rewrite = table.newRewrite().validateFromSnapshot(table.currentSnapshot().snapshotId())
        return rewrite.deleteFile(old).addFile(new)

    def name_of(self, home: Lake) -> str:
        return f"delta.`{home.where.name}`" if isinstance(home, DeltaHome) else f"{self._catalog(home)}.{home.name}"

    def _catalog(self, home: IcebergHome) -> str:
        """A SQL catalog's name is part of its rows, so each database needs a session state of its own."""
        if self._catalog_uri != home.properties["uri"]:
            self._session, self._catalog_uri = self._session.newSession(), home.properties["uri"]
            self._session.setActiveSession(self._session)
            url = make_url(self._catalog_uri)
            settings = {
                "": "org.apache.iceberg.spark.SparkCatalog",
                ".type": "jdbc",
                ".uri": f"jdbc:postgresql://{url.host}:{url.port}/{url.database}",
                ".jdbc.user": url.username,
                ".jdbc.password": url.password,
                ".warehouse": home.properties["warehouse"],
                ".cache-enabled": "false",
            }
            for name, value in settings.items():
                self._session.conf().set(f"spark.sql.catalog.lakehouse{name}", value)
        return "lakehouse"


@contextmanager
def started_spark(directory: Path) -> Iterator[Spark]:
    assert JARS.exists(), "Spark for lake tables is missing: make .jars/lakes/.installed"
    settings = {
        "master": "local[1]",
        "ui.enabled": "false",
        "driver.host": "127.0.0.1",
        "local.dir": directory,
        "sql.session.timeZone": "UTC",
        "sql.shuffle.partitions": 1,
        "sql.codegen.wholeStage": "false",
        "sql.extensions": "io.delta.sql.DeltaSparkSessionExtension",
        "sql.catalog.spark_catalog": "org.apache.spark.sql.delta.catalog.DeltaCatalog",
        "databricks.delta.snapshotPartitions": 1,
    }
    packages = "java.lang", "java.lang.invoke", "java.net", "java.nio", "java.util", "sun.nio.ch", "sun.util.calendar"
    options = ["-Xmx1g", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:ReservedCodeCacheSize=256m"]
    options += [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in packages]
    options += [f"-Dspark.{name}={value}" for name, value in settings.items()]
    # Java encodes file names as the locale says.
    with (directory / "spark.log").open("w") as log, patch.dict(os.environ, LC_ALL="C.UTF-8"):
        port, token, process = launch_gateway(
            jarpath=str(next(JARS.glob("py4j-*.jar"))),
            classpath=f"{JARS}/*",
            javaopts=options,
            java_path=str(java()),
            die_on_exit=True,
            enable_auth=True,
            redirect_stderr=log,
            cwd=directory,
            return_proc=True,
        )
    gateway = JavaGateway(gateway_parameters=GatewayParameters(port=port, auth_token=token))
    try:
        session = gateway.jvm.org.apache.spark.sql.SparkSession.builder().getOrCreate()
        session.sparkContext().setLogLevel("WARN")
        yield Spark(session, gateway.jvm)
    finally:
        gateway.shutdown()
        process.kill()
        process.wait()
