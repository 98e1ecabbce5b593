"""The input records, and the form in which the rows of all sinks and stores are compared."""

from __future__ import annotations

import json
from collections.abc import Mapping
from decimal import Decimal
from random import Random
from typing import Any, NamedTuple

CUSTOMERS = (("Ana", "Bjørn"), ("李雷", "ana "), ("O'Neil 🙂", "Åsa"))
"""By Kafka partition."""
CITIES = ("Zoë", "東京", "São Paulo")
ORIGINAL, RENAMED, BOTH_NAMES = ("note",), ("remark",), ("remark", "note")
"""The fields from which a spec can read the note."""

Position = tuple[int, int]
"""A partition and an offset."""


class Row(NamedTuple):
    """A row of any sink. Columns that the sink lacks are None."""

    txid: int | None = None
    partition: int | None = None
    offset: int | None = None
    customer: str | None = None
    city: str | None = None
    amount: Decimal | None = None
    note: str | None = None
    n: int | None = None
    raw: str | None = None
    average: float | None = None
    least: Decimal | None = None
    last_customer: str | None = None
    customers: int | None = None

    @classmethod
    def of(cls, stored: Mapping[str, Any]) -> Row:
        """Convert a stored row, whose values may be text."""
        return cls(
            **{
                field: convert(stored[column])
                for column, (field, convert) in _COLUMNS.items()
                if stored.get(column) not in (None, "")
            }
        )


def canonical(document: str | Mapping[str, Any]) -> str:
    return json.dumps(json.loads(document) if isinstance(document, str) else document, sort_keys=True)


def rounded(average: Any) -> float:
    return round(float(average), 9)


_COLUMNS = {
    "_txid": ("txid", int),
    "_partition": ("partition", int),
    "_source_partition": ("partition", int),
    "_offset": ("offset", int),
    "customer": ("customer", str),
    "city": ("city", str),
    "amount": ("amount", Decimal),
    "amount_sum": ("amount", Decimal),
    "note": ("note", str),
    "n": ("n", int),
    "raw": ("raw", canonical),
    "amount_avg": ("average", rounded),
    "amount_min": ("least", Decimal),
    "customer_max": ("last_customer", str),
    "customer_distinct": ("customers", int),
}


def record(salt: int, revision: int, position: Position, *, may_be_bad: bool = True) -> Row | None:
    """Return a record's values, or None for a bad record.

    The values differ in each revision, which stands in for a changed transform. The note is constant, because a replay
    stops if a field has disappeared.
    """
    random = Random(f"{salt} {revision} {position}")
    if random.random() < 0.25 and may_be_bad:
        return None
    customer, city = random.choice(CUSTOMERS[position[0]]), random.choice(CITIES)
    amount, note = Decimal(random.randint(-999, 999)).scaleb(-2), random.choice((None, 'é, "x"', "ü\nß"))
    return Row(
        None, *position, customer, city, amount, record(salt, 0, position, may_be_bad=False).note if revision else note
    )


def optional_fields(row: Row, note_field: str) -> dict[str, Any]:
    """Return the fields that only some records have. The spec declares the note, and ignores `trace`."""
    cents = int(row.amount * 100)
    fields = {
        note_field: row.note,
        "coupon": 'été "5"' if cents % 4 == 0 else None,
        # Only with a coupon, because a private pipeline cannot tell the fields of different slices apart.
        "points": 2**53 + cents if cents % 8 == 0 else None,
        "trace": {"hops": [cents, None]} if cents % 3 == 0 else None,
    }
    return {name: value for name, value in fields.items() if value is not None}


def coded_value(row: Row, note_field: str) -> dict[str, Any]:
    """Return a record's value for a pipeline that looks up the city."""
    return {"city_id": CITIES.index(row.city), "amount": str(row.amount), **optional_fields(row, note_field)}


def is_deletion(row: Row) -> bool:
    """Whether an Upsert deletes the record's key."""
    return row.amount < -6
