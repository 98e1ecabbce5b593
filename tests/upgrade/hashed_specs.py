"""Specs with every format, sink, gate and transform kind of version 0.1.0. Run as a script, it prints their hashes."""

from __future__ import annotations

import json
import sys
from datetime import timedelta
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Literal

from pydantic import BaseModel

import ratchet as r
from ratchet.formats.port import Format
from ratchet.protocol.gate_kinds import Gate

COLUMNS = "id bigint, amount bigint"
AVRO = '{"type":"record","name":"Order","fields":[{"name":"id","type":"long"},{"name":"amount","type":"long"}]}'
PROTO = """syntax = "proto3"; import "google/protobuf/timestamp.proto";
message Order { int64 id = 1; int64 amount = 2; google.protobuf.Timestamp at = 3; }"""
TRANSFORMS = {
    "__init__.py": "",
    "rates.py": "RATE = 2\n",
    "orders.py": "from . import rates\n\n"
    "def frames(rows: 'DataFrame'): return {'orders': rows}\n"
    "def arrow(rows: 'pa.Table'): return {'orders': rows}\n",
}


class Options(BaseModel, frozen=True):
    """A plain pydantic model that contains a ratchet declaration."""

    fallback: r.Json = r.Json("id bigint")
    limit: float = 1e-7


class UserFormat(Format, frozen=True):
    kind: Literal["user"] = "user"
    encoding: str | None = None
    options: Options = Options()
    by_header: dict[str, tuple[r.Csv, ...]] = {"text/csv": (r.Csv("id bigint"),)}

    @property
    def one_row(self) -> bool:
        return True

    def decoder(self, use: Any) -> Any:
        return r.Json(self.columns).decoder(use)


class Json(r.Json, frozen=True):
    """Has the name of its base class."""

    strict: bool = False


class UserGate(Gate, frozen=True):
    within: timedelta = timedelta(minutes=5)
    reference: r.Files = r.Files("/data/reference")

    @property
    def title(self) -> str:
        return "user gate"

    def ask(self, *arguments: Any) -> Any:
        return r.MaxDeadLetters(0).ask(*arguments)


class UserSink(r.Append, frozen=True):
    comment: str | None = None


def pipeline(**fields: Any) -> r.Pipeline:
    """Return a minimal pipeline with some fields replaced."""
    minimal = {"source": r.Topic("orders", value=r.Json(COLUMNS)), "sinks": [r.Append("orders", columns=COLUMNS)]}
    return r.Pipeline(name="orders", **minimal | fields)


def specs() -> dict[str, r.Pipeline]:
    """Return each kind of declaration with its optional fields unset, and with them set."""
    formats = {
        "json options": r.Json(COLUMNS, rows="array", registry="registry"),
        "avro schema": r.Avro(COLUMNS, schema=AVRO),
        "avro registry": r.Avro(COLUMNS, registry="registry"),
        "protobuf schema": r.Protobuf(COLUMNS, schema=PROTO, message="Order"),
        "protobuf registry": r.Protobuf(COLUMNS, registry="registry"),
        "messagepack": r.MessagePack(COLUMNS),
        "csv": r.Csv(COLUMNS),
        "csv header": r.Csv(COLUMNS, rows="lines", header=True, separator=";", null=None),
        "csv names": r.Csv(COLUMNS, names="amount,id"),
        "text": r.Text("line string"),
        "bytes": r.Bytes("payload binary"),
        "cloudevents": r.CloudEvents("type string"),
        "cloudevents data": r.CloudEvents("type string", data=r.Json(COLUMNS)),
        "debezium": r.Debezium(COLUMNS),
        "debezium registry": r.Debezium(COLUMNS, envelope="lsn bigint from source.lsn", registry="registry"),
        "debezium options": r.Debezium("price decimal(9,2), at time", scales={"price": 1}, times="micros"),
        "user format": UserFormat(COLUMNS),
        "user format options": UserFormat(COLUMNS, encoding="latin-1"),
        "user json": Json(COLUMNS),
    }
    sinks = {
        "append existing": r.Append("shop.orders", columns=COLUMNS, existing=True),
        "append ignored fields": r.Append(
            "orders",
            columns=COLUMNS,
            indexes=["id"],
            keep=timedelta(days=90),
            renamed={"amount": "total"},
            to=r.Files("/data/orders"),
        ),
        "accumulate count": r.Accumulate("totals", key="id bigint", count="orders"),
        "accumulate": r.Accumulate("totals", key="id bigint", **dict.fromkeys(("sum", "min", "max"), "amount bigint")),
        "upsert": r.Upsert("latest", key="id bigint", columns="amount bigint", order="amount"),
        "user sink": UserSink("orders", columns=COLUMNS),
    }
    gates = {
        "max dead letters": r.MaxDeadLetters(0.000001),
        "max change": r.MaxChange("orders", 2),
        "max change over": r.MaxChange("orders", 1.5, over=3),
        "condition": r.Condition('no "refunds" in €', "not exists (select from orders where amount < 0)"),
        "user gate": UserGate(),
    }
    keyed = r.Topic("orders", value=r.Json("amount bigint"), key="id bigint", tombstones="delete", compacted=True)
    return {
        "minimal": pipeline(),
        "private": pipeline(private=True),
        "ignored fields": pipeline(
            source=r.Topic(pattern="orders-.*", join="latest", begin="latest", value=r.Json(COLUMNS)),
            runs=r.Arrivals(min_records=5),
            tags=["shop"],
        ),
        "compacted": pipeline(source=keyed, sinks=[r.Upsert("latest", key="id bigint", columns="amount bigint")]),
        "key format": pipeline(source=r.Topic("orders", value=r.Json(COLUMNS), key=r.Csv("k int"), reader="spark")),
        "sql": pipeline(transform=r.Sql(orders="select id, amount * 2 as amount from records")),
        **{kind: pipeline(transform=f"hashed_jobs.orders:{kind}") for kind in ("frames", "arrow")},
        **{
            name: pipeline(source=r.Topic("orders", value=value), transform="hashed_jobs.orders:arrow")
            for name, value in formats.items()
        },
        **{name: pipeline(sinks=[sink]) for name, sink in sinks.items()},
        **{name: pipeline(gates=[gate]) for name, gate in gates.items()},
    }


def hashes() -> dict[str, str]:
    """Return the plan hash and the code hash of each spec."""
    with TemporaryDirectory() as directory:
        package = Path(directory, "hashed_jobs")
        package.mkdir()
        for name, source in TRANSFORMS.items():
            (package / name).write_text(source)
        sys.path.append(directory)
        try:
            return {name: f"{spec.plan_hash} {spec.code_hash}" for name, spec in specs().items()}
        finally:
            sys.path.remove(directory)


if __name__ == "__main__":
    print(json.dumps(hashes(), indent=2))
