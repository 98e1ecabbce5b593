"""Turns a `Code` into a spec, and an `Order` into a Kafka record."""

from __future__ import annotations

from datetime import datetime, timedelta

from ratchet import Accumulate, Append, Csv, First, Json, Periods, Pipeline, Route, Table, Topic, Upsert
from ratchet.sinks.port import Sink
from ratchet.testing import Record

from . import reference as ref
from . import transforms
from .reference import ORDERS, REFUNDS, Code, Order, kind_of, midnight


def has_destination(sink: str, code: Code) -> bool:
    return kind_of(sink) == ref.UPSERT or (kind_of(sink) == ref.APPEND and code.copies_appends)


def record(order: Order, *, csv: bool) -> Record:
    def time(day: int) -> datetime:
        """Return the first or the last second of the day."""
        return midnight(day) + order.amount % 2 * timedelta(days=1, seconds=-1)

    fields = {
        order.buyer_field: order.buyer,
        "seller": order.seller,
        "paid": None if order.paid is None else time(order.paid).isoformat(),
        "shipped": time(order.shipped).isoformat(),
        "amount": "twelve" if order.kind == ref.MALFORMED else order.amount,
        "version": order.version,
        "cancelled": order.kind == ref.CANCELLATION,
        "coupon": 7,
    }
    line = ",".join("" if value is None else str(value) for value in fields.values())
    value = line if csv else fields | ({"region": order.region} if order.region else {})
    value = None if order.kind == ref.TOMBSTONE else value
    return Record(value, key=order.id, timestamp=time(order.published), topic=order.topic)


def pipeline(code: Code, previous: Code) -> Pipeline:
    renamed = {code.column: previous.column} if code.column != previous.column else {}
    source = {"key": "id string", "value": _format(code)}
    orders = {
        "source": Topic(ORDERS, **source, **({"tombstones": "delete"} if code.tombstones else {})),
        "transform": f"{transforms.__name__}:{code.transform}",
        "sinks": [_sink(name, code, renamed) for name in code.sinks if kind_of(name) != REFUNDS],
    }
    refunds = [
        Route(
            Topic(REFUNDS, **source, begin="earliest" if name == REFUNDS else "unread"),
            sinks=[_sink(name, code, renamed)],
        )
        for name in code.sinks
        if kind_of(name) == REFUNDS
    ]
    return Pipeline(
        name=ORDERS,
        **({"routes": [Route(**orders), *refunds]} if code.routed else orders),
        lookups=["rates"],
        timezone=ref.ZONE.key,
        event_time="paid_at",
        close=Periods("paid_at", every="day", lateness=timedelta(0)) if code.closes else None,
        collation="C" if code.csv else "database",
        keep_records="forever",
        keep_deltas=timedelta(0),
    )


def _format(code: Code) -> Csv | Json:
    paid_at = "paid_at timestamp" + " not null" * code.closes
    rest = f"amount {'bigint' if code.is_wide else 'int'}, version int, cancelled boolean"
    if code.csv:
        people = [f"{code.column} string", "seller string"][:: -1 if code.reads_seller else 1]
        times = [paid_at, "shipped_at timestamp"][:: -1 if code.reads_shipped else 1]
        return Csv(", ".join([*people, *times, rest, "coupon int"]))
    fields = "seller" if code.reads_seller else " or ".join(code.fields)
    columns = [
        f"{code.column} string" + f" from {fields}" * (fields != code.column),
        f"{paid_at} from {'shipped' if code.reads_shipped else 'paid'}",
        rest,
        code.has_coupon and "coupon int",
        code.region and f"region {code.region}",
    ]
    return Json(", ".join(filter(None, columns)))


def _sink(name: str, code: Code, renamed: dict[str, str]) -> Sink:
    key, customer = "id string not null", f"{code.column} string"
    columns = f"{customer}, amount bigint, paid_at timestamp"
    options = {"renamed": renamed, "to": [Table(name, database="warehouse")] if has_destination(name, code) else []}
    match kind_of(name):
        case ref.APPEND:
            columns += ", coupon int" * code.has_coupon + ", region string" * bool(code.region)
            return Append(name, columns=f"id string, {columns}", **options)
        case ref.REFUNDS:
            return Append(name, columns=f"id string, {columns}", **options)
        case ref.UPSERT:
            return Upsert(name, key=key, columns=columns, **options)
        case ref.ORDERED:
            return Upsert(name, key=key, columns=f"{columns}, version int", order="version", **options)
        case ref.FIRST:
            return First(name, key=key, columns=columns, **options)
        case ref.BY_DAY:
            return Accumulate(name, of="records", key="day date", sum="amount bigint", count="n")
        case kind:
            parent = ref.UPSERT if kind == ref.TOTALS else "records"
            return Accumulate(name, of=parent, key=customer, sum="amount bigint", count="n", **options)
