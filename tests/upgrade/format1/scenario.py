"""Specs and records for the format 1 tests. Both the old code and the current code import this module."""

import random
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal

from ratchet import Accumulate, Append, Json, MaxDeadLetters, Pipeline, Topic, Upsert

ENDS = {0: 90, 1: 90}
VALUES = {
    "string": "é'%",
    "boolean": True,
    "smallint": -2,
    "int": 3,
    "float": 1.5,
    "double": -0.1,
    "date": date(2013, 1, 1),
    "timestamp": datetime(2013, 1, 1, 5, tzinfo=UTC),
    "binary": b"\0\xff",
    "decimal(30,2)": Decimal("12.30"),
}
COLUMNS = ", ".join(f"c{number} {kind}" for number, kind in enumerate(VALUES))


def _spec(name, *sinks):
    return Pipeline(
        name=name,
        source=Topic("t", key="k string", value=Json("a bigint")),
        transform="tests.until:until",  # Never called. The module exists in both versions.
        sinks=list(sinks),
        gates=[MaxDeadLetters(1)],
        max_records=12,
        slice_records=5,
        max_in_flight=32,
        max_failures=1,
        keep_deltas=timedelta(0),
    )


RICH = _spec(
    "rich",
    Append("rich_rows", columns="a bigint"),
    Accumulate("rich_totals", key="k string", sum="a bigint", min="a bigint", max="a bigint", count="n"),
    Upsert("rich_latest", key="k string", columns="a bigint"),
    Upsert("rich_newest", key="k string", columns="at bigint, a bigint", order="at"),
)
TYPED = _spec(
    "typed",
    Upsert("archive.latest", key="k string not null", columns=COLUMNS),
    Append("archive.order", columns=COLUMNS),
    Accumulate("archive.sums", key="c6 date", sum="c9 decimal(30,2)", min="c0 string"),
)
IDLE = _spec("idle", Append("idle_rows", columns="a bigint not null"))
SPECS = [RICH, TYPED, IDLE]


def rich_rows(version, partition, offset):
    """Return {sink: rows} for one record of RICH. Each version of the transform gives other rows."""
    if offset % 4 == version:
        headers = '[{"key": "a b",  "value":"AA=="}]' if partition else None
        return {"dead_letters": [{"key": None, "value": b"\xff", "headers": headers, "error": f"version {version}"}]}
    dice = random.Random(f"{version} {partition} {offset}")
    a, key, deleted = dice.choice([None, *range(-5, 6)]), dice.choice(["x", "y", None]), dice.random() < 0.3
    return {
        "rich_rows": [{"a": a}],
        "rich_totals": [{"k": key, "a_sum": a, "a_min": a, "a_max": a, "n": 1}],
        "rich_latest": [{"k": f"{partition}-{offset % 17}", "a": None if deleted else a, "_deleted": deleted}],
        "rich_newest": [{"k": key, "at": dice.choice([None, *range(99)]), "a": a, "_deleted": False}],
    }


def typed_rows(partition, offset):
    """Return {sink: rows} for one record of TYPED."""
    row = {f"c{number}": value if offset % 3 else None for number, value in enumerate(VALUES.values())}
    return {
        "archive.order": [row, {**row, "_n": 1}],
        "archive.latest": [{"k": f"{partition}-{offset % 4}", **row, "_deleted": False, "_n": 1}],
        "archive.sums": [{"c6": row["c6"], "c9_sum": row["c9"], "c0_min": row["c0"]}],
    }
