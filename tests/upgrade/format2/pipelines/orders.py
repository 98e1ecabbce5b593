"""Every kind of sink, with every destination that accepts revisions."""

import os

import ratchet as r

from . import COLUMNS, TOPIC

HOME = os.environ["UPGRADE_HOME"]
KEY = "customer string not null"


def tables(sink: str) -> list[r.Table | r.DeltaLake | r.Iceberg]:
    return [
        r.Table(sink, database="warehouse"),
        r.DeltaLake(f"{HOME}/delta/{sink}"),
        r.Iceberg(f"shop.{sink}", catalog="lakehouse"),
    ]


PIPELINE = r.Pipeline(
    name="orders",
    source=r.Topic(TOPIC, value=r.Json(f"{COLUMNS}, refund_file string")),
    transform="tests.upgrade.format2.transform:apply_refunds",
    sinks=[
        r.Append("orders", columns=COLUMNS, to=[*tables("orders"), r.Files(f"{HOME}/files")]),
        r.Append("own_orders", columns=COLUMNS, existing=True),
        r.Accumulate(
            "totals",
            key=KEY,
            sum="amount decimal(12,2)",
            min="amount decimal(12,2)",
            max="amount decimal(12,2)",
            count="orders",
            to=[*tables("totals"), r.KafkaTopic("upgrade-totals")],
        ),
        r.Upsert(
            "largest",
            key=KEY,
            columns="id bigint, amount decimal(12,2)",
            order="amount",
            to=[*tables("largest"), r.KafkaTopic("upgrade-largest")],
        ),
    ],
    gates=[r.MaxDeadLetters(0.5)],
    max_records=100,
    slice_records=5,
)
