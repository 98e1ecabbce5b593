"""Draws and runs one seeded sequence."""

from __future__ import annotations

import re
import traceback
from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import count, islice, product
from random import Random

from structlog.testing import capture_logs

from tests.cursor_reader import CursorReaders
from tests.operations.machine import Result
from tests.operations.servers import Servers

from . import assertions
from . import reference as ref
from .reference import DAYS, ORDERS, REFUNDS, Code, Order, kind_of
from .steps import COMPLETE, Operator

STEPS = (
    *("load", "void", "close_day", "expire", "merge_deltas", "change", "add_sink", "accept_gap", "reload_route"),
    *("remove_route", "replay_one", "replay_stale", "release_letters", "backfill", "erase_customer"),
    *("erase_kafka_key", "erase_from_sink", "replay_day", "overlap_backfills", "load_several", "replay_range"),
)
CHECKS = "deleted keys", "erased customers", "erased keys", "changed dates", "partial replays", "complete sequences"
CHECKS += ("followers", *CursorReaders.CHECKS)
MAX_SINKS = 6
Choice = tuple[float, str, Iterable[tuple]]
"""A weight, a step and its possible arguments."""


def has_obstacles(seed: int) -> bool:
    """Whether records can expire, specs can lose values, and customers can share a key. Otherwise no step may fail."""
    return seed % 4 != 0


def run_sequence(servers: Servers, steps: int, seed: int) -> Result:
    random, obstacles, bulk = Random(seed), has_obstacles(seed), seed % 3 == 0
    code = replace(_first_code(random, obstacles), copies_appends=seed % 7 < 3)
    tiny_buffers = seed % 5 < 2
    with capture_logs(), Operator(servers.postgres, code, bulk, tiny_buffers) as operator:
        operator.trace.append(f"operator = Operator(url, {code}, {bulk}, {tiny_buffers})")
        result = Result(seed, operator.trace, compared=operator.compared)
        # Each sequence favors some steps and neglects others.
        emphasis = {step: random.choice((0.3, 1, 1, 2)) for step in STEPS}
        try:
            for number in range(steps):
                choices = [*_choices(operator, random, obstacles), *(_obstacles(operator) if obstacles else ())]
                calls = [(weight, step, each) for weight, step, options in choices if (each := list(options))]
                weights = [
                    weight * emphasis[step] * (number > 1 or step.startswith("load")) for weight, step, _ in calls
                ]
                ((_, step, options),) = random.choices(calls, weights)
                outcome = operator.perform(step, *random.choice(options))
                result.outcomes[step, outcome] += 1
                may_fail = obstacles or _may_lose_times(operator)
                assert may_fail or outcome == COMPLETE, f"the sequence has no obstacle, but {step} is {outcome}"
            finish(operator)
        except Exception as error:
            result.failure = "".join(traceback.format_exception(error, limit=-6, chain=False))
    return result


def _may_lose_times(op: Operator) -> bool:
    """Whether a record without a time of payment was loaded while the spec read the other time."""
    loaded = op.history.processed.items()
    return any(
        op.history.orders[at].paid is None and code.reads_shipped != op.code.reads_shipped for at, code in loaded
    )


def finish(operator: Operator) -> None:
    """Remove the obstacles, and require a complete result unless records have expired or left a single sink."""
    history = operator.history
    if not (operator.log_start or operator.select("select 1 from ratchet.erasures")):
        steps = [("replay_stale", True)]
        outdated = {at for at, code in history.processed.items() if code.rate != operator.code.rate}
        txids = {history.txids[at] for at in outdated | (history.erased & history.processed.keys())}
        steps += [("replay_one", txid, True) for txid in sorted(txids)]
        for step in steps[::-1]:
            assert operator.perform(*step) == COMPLETE, "the sequence has no obstacle left, but a replay failed"
        operator.maintain()
        while advice := re.search(r"kept_records (_txid=.*?) --reason", " ".join(operator.pending())):
            operator.perform("erase_advised", advice[1])
        assert not operator.pending(), f"the sequence has no obstacle left, but {operator.pending()}"
        assertions.check_complete(history, operator.code, operator.now)
        operator.compared["complete sequences"] += 1
    faults = operator.verify()
    assert bool(faults) == bool(operator.now.wrong), f"{operator.now.wrong} are wrong, but verify reports {faults}"


def _first_code(random: Random, obstacles: bool) -> Code:
    routed, closes = random.choice([(False, False)] * 3 + [(True, False)] * 2 + [(False, True)])
    tombstones = not closes and random.random() < 0.5
    others = [ref.FIRST, ref.BY_CUSTOMER, ref.BY_DAY, ref.TOTALS, *[ref.ORDERED] * (not tombstones)]
    # A pipeline that closes periods cannot have an Upsert.
    keyed, others = (ref.FIRST, [ref.BY_CUSTOMER, ref.BY_DAY]) if closes else (ref.UPSERT, others)
    return Code(
        sinks=(ref.APPEND, keyed, *random.sample(others, random.randint(1, 2)), *[REFUNDS] * routed),
        csv=random.random() < 0.3,
        tombstones=tombstones,
        routed=routed,
        closes=closes,
        reads_seller=obstacles and random.random() < 0.25,
        reads_shipped=not closes and random.random() < 0.2,
    )


def _customers(op: Operator) -> list[str]:
    return list(islice((name for n in count() if (name := f"customer{n}") not in op.former_customers), 3))


def _has_refunds(op: Operator) -> bool:
    return REFUNDS in map(kind_of, op.code.sinks)


def _order(op: Operator, random: Random, obstacles: bool, day: int) -> Order:
    code, people = op.code, [*_customers(op), None]
    buyer, topic = random.choice(people), REFUNDS if _has_refunds(op) and random.random() < 0.25 else ORDERS
    key = f"shared{random.randrange(2)}" if obstacles and random.random() < 0.3 else f"order-{buyer and buyer[8:]}"
    deletions = [ref.CANCELLATION, ref.TOMBSTONE if code.tombstones else ref.CANCELLATION] * (topic == ORDERS)
    kind = random.choice([*["sale"] * 10, ref.MALFORMED, *deletions * 2])
    if kind == ref.TOMBSTONE:
        return Order(key, kind=kind, published=day)
    paid = day if random.random() < 0.6 else random.choice(DAYS)
    return Order(
        key,
        buyer,
        amount=random.randrange(1, 90) + ref.OVERFLOW * (random.random() < 0.15),
        paid=paid if code.closes or random.random() < 0.9 else None,
        kind=kind,
        version=random.randrange(4),
        seller=random.choice(people),
        shipped=(paid + 2) % len(DAYS),
        published=day,
        topic=topic,
        buyer_field=code.fields[0],
        region="north" if code.region else None,
    )


def _each(values: Iterable[object]) -> list[tuple]:
    return [(value,) for value in values]


def _choices(op: Operator, random: Random, obstacles: bool) -> Iterator[Choice]:
    """Yield the steps that create no obstacle."""
    code, history, day = op.code, op.history, random.choice(DAYS)
    orders = tuple(_order(op, random, obstacles, day) for _ in range(random.randint(2, 7)))
    txids, loaded = set(history.txids.values()), {history.txids[offset] for offset in history.processed}
    yield (8 if len(op.kept_txids()) < 4 else 2), "load", [orders]
    small = tuple(tuple(_order(op, random, obstacles, day) for _ in range(random.randint(1, 3))) for _ in range(3))
    yield 3 * (len(txids) < 8), "load_several", [small]
    last = max(loaded, default=0)
    yield (
        (2 if code.copies_appends else 12),
        "replay_range",
        [(first, last) for first in loaded if first < last - 1 and loaded >= {*range(first, last)}],
    )
    yield 0.8, "void", [orders]
    yield 3 * (code.closes and op.first_open_day < 2), "close_day", [()]
    yield (
        3,
        "change",
        _each({"transform": each} for each in ref.FEES if each != code.transform),
    )
    yield 3, "change", _each([{"rate": code.rate % 3 + 1}])
    yield 2 * (not code.is_wide), "change", _each([{"is_wide": True}])
    yield (
        (2 if code.reads_shipped else 0.4 * (not code.closes)),
        "change",
        [({"reads_shipped": not code.reads_shipped},)],
    )
    yield 0.7, "change", _each([{"column": "customer", "fields": ("customer", "client")}])
    yield 1.5 * (code.region == "string not null"), "change", _each([{"region": "string"}])
    kinds = [ref.UPSERT, ref.UPSERT if code.tombstones else ref.ORDERED] * (0 if code.closes else 2)
    kinds += [ref.APPEND, ref.FIRST, ref.BY_CUSTOMER]
    names = (f"{kind}_2" for kind in kinds)
    yield 2.5 * (len(code.sinks) < MAX_SINKS), "add_sink", _each(name for name in names if name not in code.sinks)
    yield (
        6,
        "accept_gap",
        _each(sink for sink, gap in op.now.gaps.items() if gap - op.now.accepted[sink] or sink in op.now.wrong),
    )
    yield 2 * (REFUNDS in code.sinks), "reload_route", _each((True, False))
    yield 0.7 * _has_refunds(op), "remove_route", [()]
    yield 1, "replay_one", _each(sorted(loaded))
    yield 1.5, "replay_one", _each(sorted(txids - loaded))
    yield 1, "replay_stale", [()]
    letters = {history.txids[offset] for offset in op.now.letters - history.late}
    yield (3 if code.is_wide else 0.5), "release_letters", _each(sorted(letters))
    yield 5, "backfill", [*_each(DAYS), *_each(DAYS), (0, 1), (1, 2, 3)]
    ranges = [(0,), (1,), (2, 3), (1, 2), tuple(DAYS)]
    yield 1.5, "overlap_backfills", product(ranges, ranges, (None, 0, 1))
    days = sorted({code.selected_on(history.orders[offset]) for offset in history.processed.keys() - history.erased})
    yield 1.5, "replay_day", product(days, (False, True))
    yield 3, "erase_customer", _each(_customers(op))
    yield 1, "erase_customer", product(_customers(op), days)
    yield 0.7, "erase_kafka_key", _each(sorted({order.id for order in history.orders}))


def _obstacles(op: Operator) -> Iterator[Choice]:
    """Yield the steps that create obstacles, and those that remove them."""
    code = op.code
    yield 1.2 * (len(op.kept_txids()) > 1), "expire", [()]
    yield 2 * bool(op.log_start), "merge_deltas", [()]
    yield 0.8 * (not code.csv and not code.region), "change", _each([{"region": "string not null"}])
    yield 0.8 * (code.column == "client"), "change", _each([{"column": "customer", "fields": ("customer",)}])
    yield 0.6 * code.has_coupon, "change", _each([{"has_coupon": False}])
    yield (4 if code.reads_seller else 0.2), "change", _each([{"reads_seller": not code.reads_seller}])
    yield 1, "replay_stale", [(True,)]
    yield 1, "erase_customer", [(name, how) for name in _customers(op) for how in ("cancelled", "postponed")]
    yield 1.5, "erase_customer", _each(op.former_customers)
    remaining = [each for name in op.former_customers for each in op.remaining_rows(name)]
    yield (12 if op.log_start else 0.5), "erase_from_sink", remaining
