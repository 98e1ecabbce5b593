"""The input, in batches of eight orders, one malformed record and one tombstone, and the results it must give."""

from __future__ import annotations

import json
import os
from collections import Counter
from collections.abc import Collection, Iterable
from contextlib import closing
from decimal import Decimal
from pathlib import Path
from typing import NamedTuple

from kafka import KafkaProducer

from .pipelines import TOPIC

Rows = Counter[tuple[object, ...]]


class Order(NamedTuple):
    id: int
    customer: str
    amount: Decimal


def orders_in(batch: int) -> list[Order]:
    """Return a batch's orders. Batch n has customers n to n + 3, so each key spans several transactions."""
    ids = range(batch * 100, batch * 100 + 8)
    return [Order(n, str(batch + n % 4), Decimal(n * 7919 % 10007) / 100) for n in ids]


def deleted_in(batch: int) -> str:
    """Return the key of a batch's tombstone. Even batches delete a customer for good, odd ones until the next batch."""
    return str(batch + 2 if batch % 2 else batch - 1)


def refund_file(batch: int) -> Path:
    return Path(os.environ["UPGRADE_HOME"], f"refund-{batch}")


def publish(batch: int, topic: str = TOPIC) -> None:
    """Send a batch to the topic's two partitions."""
    messages: list[tuple[str, bytes | None]] = [
        (order.customer, json.dumps({**order._asdict(), "refund_file": refund_file(batch)}, default=str).encode())
        for order in orders_in(batch)
    ]
    messages += [("0", b"malformed %d" % batch), (deleted_in(batch), None)]
    servers = json.loads(os.environ["RATCHET_KAFKA"])["bootstrap.servers"]
    with closing(KafkaProducer(bootstrap_servers=servers, acks="all")) as producer:
        for key, value in messages:
            producer.send(topic, value, key=key.encode(), partition=int(key) % 2).get()


def expected_orders(batches: Iterable[int], refunded: Collection[int] = ()) -> list[Order]:
    return [
        order._replace(amount=-order.amount) if batch in refunded else order
        for batch in batches
        for order in orders_in(batch)
    ]


def expected_totals(orders: list[Order]) -> Rows:
    amounts: dict[str, list[Decimal]] = {}
    for order in orders:
        amounts.setdefault(order.customer, []).append(order.amount)
    return Counter((key, sum(values), min(values), max(values), len(values)) for key, values in amounts.items())


def expected_largest(orders: list[Order]) -> Rows:
    return Counter({order.customer: order for order in sorted(orders, key=lambda order: order.amount)}.values())


def expected_latest(batches: Iterable[int]) -> Rows:
    latest: dict[str, Order] = {}
    for batch in batches:
        latest |= {order.customer: order for order in orders_in(batch)}
        del latest[deleted_in(batch)]
    return Counter(latest.values())
