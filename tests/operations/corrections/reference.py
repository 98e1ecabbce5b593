"""The records, the versions of the user's code, and the rows of a fresh load. It uses no product code."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

ZONE = ZoneInfo("Asia/Kolkata")
DAYS = range(4)
ORDERS, REFUNDS = "orders", "refunds"
TOMBSTONE, CANCELLATION, MALFORMED = "tombstone", "cancellation", "malformed"
OVERFLOW = 3_000_000_000
FEES = {"plain": 0, "fee": 100, "fee_on_one_day": 500, "twice_or_never": 1_000}
"""By transform."""

APPEND, UPSERT, ORDERED, FIRST = "payments", "latest", "newest", "firsts"
BY_CUSTOMER, BY_DAY, TOTALS = "turnover", "daily", "balances"
"""The kinds of sink, besides REFUNDS. A sink's name is its kind, with an optional suffix such as `_2`."""


def kind_of(sink: str) -> str:
    return sink.partition("_")[0]


def midnight(day: int) -> datetime:
    return datetime(2025, 3, 10, tzinfo=ZONE) + timedelta(days=day)


class Order(NamedTuple):
    """A record. `id` is its Kafka key, and `paid`, `shipped` and `published` are days."""

    id: str
    buyer: str | None = None
    amount: int = 1
    paid: int | None = 0
    kind: str = "sale"
    version: int = 0
    seller: str | None = None
    shipped: int = 0
    published: int = 0
    topic: str = ORDERS
    buyer_field: str = "client"
    region: str | None = None

    @property
    def is_deletion(self) -> bool:
        return self.kind in (TOMBSTONE, CANCELLATION)

    def __repr__(self) -> str:
        given = (
            f"{name}={value!r}" for name, value in self._asdict().items() if value != self._field_defaults.get(name)
        )
        return f"Order({', '.join(given)})"


class Row(NamedTuple):
    """A row of any sink. Columns that the sink lacks are None."""

    offset: int | None = None
    id: str | None = None
    customer: str | None = None
    amount: int | None = None
    day: date | None = None
    coupon: int | None = None
    region: str | None = None
    n: int | None = None

    @classmethod
    def of(cls, stored: Mapping[str, Any]) -> Row:
        return cls(
            offset=stored.get("_offset"),
            customer=stored.get("customer", stored.get("client")),
            amount=int(stored.get("amount", stored.get("amount_sum"))),
            day=stored["paid_at"].astimezone(ZONE).date() if stored.get("paid_at") else stored.get("day"),
            **{name: stored.get(name) for name in ("id", "coupon", "region", "n")},
        )


@dataclass(frozen=True)
class Code:
    """One version of the spec, the transform and the lookup data."""

    sinks: tuple[str, ...] = (APPEND, UPSERT)
    csv: bool = False
    tombstones: bool = False
    routed: bool = False
    closes: bool = False
    copies_appends: bool = True
    """Whether the Appends have a destination, which rules out batches of replays."""
    column: str = "client"
    """The name of the customer's column."""
    fields: tuple[str, ...] = ("client",)
    """The fields from which that column is read."""
    reads_seller: bool = False
    reads_shipped: bool = False
    is_wide: bool = False
    region: str | None = None
    """The declared type of that field."""
    has_coupon: bool = True
    transform: str = "plain"
    rate: int = 1
    """Lookup data, which is outside the code version."""

    def customer_of(self, order: Order) -> str | None:
        if self.reads_seller:
            return order.seller
        return order.buyer if self.csv or order.buyer_field in self.fields else None

    def day_of(self, order: Order) -> int | None:
        if order.kind == TOMBSTONE:
            return order.published
        return order.shipped if self.reads_shipped else order.paid

    def selected_on(self, order: Order) -> int:
        """Return the day whose correction selects a record. Without an event time, that is the day of publication."""
        day = self.day_of(order) if self.decodes(order) else None
        return order.published if day is None else day

    def copies_of(self, order: Order) -> int:
        """Return the number of rows that the transform makes of a record."""
        if self.transform != "twice_or_never" or order.topic == REFUNDS or order.is_deletion:
            return 1
        return 2 if order.version else 0

    def decodes(self, order: Order) -> bool:
        if order.topic == REFUNDS and REFUNDS not in map(kind_of, self.sinks):
            return False
        lacks_region = self.region == "string not null" and order.region is None
        overflows = order.amount >= OVERFLOW and not self.is_wide
        return order.kind == TOMBSTONE or not (order.kind == MALFORMED or lacks_region or overflows)

    def row_of(self, offset: int, order: Order) -> Row:
        day, amount = self.day_of(order), order.amount
        if order.topic == ORDERS:
            amount = amount * self.rate + FEES[self.transform] * (self.transform != "fee_on_one_day" or day == 1)
        coupon, region = 7 if self.has_coupon else None, self.region and order.region
        date = None if day is None else midnight(day).date()
        return Row(offset, order.id, self.customer_of(order), amount, date, coupon, region)


def rank(sink: str, offset: int, order: Order) -> tuple[int, int]:
    """Return a value that is greatest for the record that wins its key."""
    return {ORDERED: order.version, FIRST: -offset}.get(kind_of(sink), 0), offset


def load(sink: str, records: Iterable[tuple[int, Order, Code]]) -> list[Row]:
    """Return a sink's rows, given each record's offset and the code that processes it."""
    kind = kind_of(sink)
    topic = REFUNDS if kind == REFUNDS else ORDERS
    rows = [
        (order, code.row_of(offset, order))
        for offset, order, code in sorted(records, key=lambda each: rank(sink, *each[:2]))
        if order.topic == topic and code.decodes(order) and (kind in (UPSERT, ORDERED, TOTALS) or not order.is_deletion)
        for _ in range(code.copies_of(order))
    ]
    if kind in (UPSERT, ORDERED, FIRST, TOTALS):
        rows = list({order.id: (order, row) for order, row in rows}.values())
    visible = [row for order, row in rows if not order.is_deletion]
    if kind in (BY_CUSTOMER, BY_DAY, TOTALS):
        return _totals(visible, "day" if kind == BY_DAY else "customer")
    return visible if kind == APPEND else [row._replace(coupon=None, region=None) for row in visible]


def _totals(rows: list[Row], key: str) -> list[Row]:
    groups: dict[Any, list[int]] = {}
    for row in rows:
        groups.setdefault(getattr(row, key), []).append(row.amount)
    return [Row(amount=sum(amounts), n=len(amounts), **{key: value}) for value, amounts in groups.items()]
