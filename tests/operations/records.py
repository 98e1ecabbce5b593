"""The input records, and the form in which the rows of all sinks and stores are compared."""

from __future__ import annotations

from collections.abc import Mapping
from decimal import Decimal
from random import Random
from typing import Any, NamedTuple

CUSTOMERS = (("Ana", "Bjørn"), ("李雷", "ana "), ("O'Neil 🙂", "Åsa"))
"""By Kafka partition."""
CITIES = ("Zoë", "東京", "São Paulo")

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
}


def record(salt: int, revision: int, position: Position) -> Row | None:
    """Return a record's values, or None for a bad record.

    The values differ in each revision, which stands in for a changed transform.
    """
    random = Random(f"{salt} {revision} {position}")
    if random.random() < 0.25:
        return None
    customer, city = random.choice(CUSTOMERS[position[0]]), random.choice(CITIES)
    amount = Decimal(random.randint(-999, 999)).scaleb(-2)
    return Row(None, *position, customer, city, amount, random.choice((None, 'é, "x"', "ü\nß")))


def is_deletion(row: Row) -> bool:
    """Whether an Upsert deletes the record's key."""
    return row.amount < -6
