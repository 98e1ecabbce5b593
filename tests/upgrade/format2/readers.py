"""Reads sinks and destinations with their own client libraries, without ratchet."""

from __future__ import annotations

import json
from collections import Counter
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any

import psycopg
import pyarrow.parquet as pq
from deltalake import DeltaTable
from kafka import KafkaConsumer, TopicPartition
from psycopg import sql
from psycopg.rows import dict_row
from pyiceberg.catalog import load_catalog

from .records import Order, Rows

TOTALS = ("customer", "amount_sum", "amount_min", "amount_max", "orders")


@dataclass(frozen=True)
class Deployment:
    """The locations of a deployment's data."""

    home: Path
    ledger_url: str
    warehouse_url: str
    brokers: str

    @property
    def catalog(self) -> dict[str, str]:
        uri = self.warehouse_url.replace("postgresql:", "postgresql+psycopg:", 1)
        return {"type": "sql", "uri": uri, "warehouse": f"file://{self.home}/iceberg"}

    def query(self, statement: Any, *parameters: object) -> list[tuple[Any, ...]]:
        with psycopg.connect(self.ledger_url) as conn:
            return conn.execute(statement, parameters).fetchall()

    def read(self, sink: str, location: str = "sink") -> Rows:
        """Return the declared columns of a sink's rows, from the sink itself or from one of its destinations."""
        columns = {"totals": TOTALS, "latest_totals": ("customer", "amount_sum", "orders")}.get(sink, Order._fields)
        return Counter(
            tuple(Decimal(row[name]) if name.startswith("amount") else row[name] for name in columns)
            for row in self._rows(sink, location)
        )

    def _rows(self, sink: str, location: str) -> list[dict[str, Any]]:
        match location:
            case "delta":
                return DeltaTable(self.home / "delta" / sink).to_pyarrow_table().to_pylist()
            case "iceberg":
                with closing(load_catalog("lakehouse", **self.catalog)) as catalog:
                    return catalog.load_table(f"shop.{sink}").scan().to_arrow().to_pylist()
            case "files":
                return pq.read_table(self.home / "files" / "data").to_pylist()
            case "topic":
                return [value for _, value in self._messages(sink)]
            case "keyed topic":
                return [value for value in dict(self._messages(sink)).values() if value is not None]
            case _:
                url = {"sink": self.ledger_url, "table": self.warehouse_url}[location]
                with psycopg.connect(url, row_factory=dict_row) as conn:
                    return conn.execute(sql.SQL("select * from {}").format(sql.Identifier(sink))).fetchall()

    def _messages(self, sink: str) -> list[tuple[bytes, Any]]:
        partition = TopicPartition(f"upgrade-{sink}", 0)
        # The log's end rather than the last stable offset: the broker writes commit markers asynchronously.
        with closing(KafkaConsumer(bootstrap_servers=self.brokers)) as consumer:
            end = consumer.end_offsets([partition])[partition]
        messages = []
        with closing(KafkaConsumer(bootstrap_servers=self.brokers, isolation_level="read_committed")) as consumer:
            consumer.assign([partition])
            consumer.seek(partition, 0)
            while consumer.position(partition) < end:
                messages += consumer.poll(200).get(partition, [])
        return [(message.key, json.loads(message.value or b"null", parse_float=Decimal)) for message in messages]
