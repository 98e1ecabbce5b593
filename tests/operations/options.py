"""The state machine with grand totals, local periods, and a route that has its own start and is reloaded or widened."""

# SQL here contains only names that the test generates.
# ruff: noqa: S608

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import Any
from unittest.mock import patch

from ratchet import Append, ConsumerGroup, Json, Route, Topic
from ratchet.ledger.topics import LineTopic, Topics
from ratchet.source.offsets import GroupOffsets, KnownLogs, TopicOffsets
from ratchet.testing import Record

from .choices import STEPS, _when
from .oracle import with_extremes
from .period_oracle import CALENDARS, LocalOracle
from .periods import ClosingOperator
from .recommendations import status_text
from .records import Row
from .routed import FOLLOWED, PARTITION, RECEIPTS, RoutedOperator
from .servers import Servers
from .specs import NAME, grand_totals
from .steps import Operator

GROUP = "connect-receipts"
NARROW, WIDE = "n int, ratio float, parts array<int>", "n decimal(38,2), ratio double, parts array<bigint>"
OPTION_CHECKS = ("grand totals", "starts from a group", "reloaded route", "widened route", "new topics")


class TotalsOperator(Operator):
    """Each First and Upsert also has totals without a key."""

    def deploy(self, *arguments: Any) -> None:
        self.db.variant = replace(self.db.variant, grand_totals=True)
        super().deploy(*arguments)

    def compare(self) -> None:
        super().compare()
        for name, parent in grand_totals(self.db).items():
            rows = self.db.sinks[parent].rows()
            total = Row(amount=sum(row.amount for row in rows) if rows else None, n=len(rows))
            expected = [with_extremes(total, rows) if self.db.salt % 2 else total] if self.db.commits else []
            stored = (Row.of(row)._replace(txid=None) for row in self.query(f"select * from {name}"))
            self._compare("grand totals", name, stored, expected)


class LocalClosingOperator(TotalsOperator, ClosingOperator):
    def __init__(self, servers: Servers, salt: int = 0, dry_runs: bool = False):
        super().__init__(servers, salt, dry_runs)
        self.oracle = LocalOracle(salt, *CALENDARS[salt // 5 % len(CALENDARS)])


@dataclass
class RouteModel:
    begin: Any
    first: int = 0
    """The first followed offset that the sink must have."""
    reloads: int = 0
    widened_at: int | None = None
    """The followed offset from which records need the wider types."""


class StartingOperator(TotalsOperator, RoutedOperator):
    """The second topic has earlier records, which the route skips by a consumer group or an offset."""

    skipped = 5

    def __init__(self, *arguments: Any):
        super().__init__(*arguments)
        self.enter_context(patch("ratchet.commands.status.request_topic_names", lambda: self.topic_names))
        self.enter_context(patch("ratchet.commands.status.prompt_offsets", self.kafka_offsets))
        self.enter_context(patch("ratchet.spec.loading.read_specs", lambda: ({NAME: self.spec}, {})))

    @property
    def topic_pattern(self) -> str:
        """Each reload also widens or narrows the pattern. Nothing is drawn for it, so seeds keep their steps."""
        return f"{NAME}|{RECEIPTS}|new_{'0' if self.model.reloads % 2 else '[0-9]'}"

    def topic_names(self) -> list[str]:
        """Topics without a route come and go as records arrive."""
        return [NAME, RECEIPTS, f"{NAME}_old", *(f"new_{n}" for n in range(sum(self.db.produced) % 3))]

    def check_verify(self) -> None:
        super().check_verify()
        expected = self.topic_names()[3 : 4 if self.model.reloads % 2 else None]
        reported = re.findall(r"NEW TOPICS: no route reads topics? (.*?)\. Run", status_text(self))
        assert reported == [", ".join(expected)] * bool(expected), f"status names {reported} instead of {expected}"
        self.compared["new topics"] += len(reported)

    @property
    def model(self) -> RouteModel:
        """It is part of the database, so that it is restored and dropped with it."""
        begin = ConsumerGroup(GROUP) if self.db.salt % 3 else {0: self.skipped}
        return vars(self.db).setdefault("route", RouteModel(begin))

    @property
    def route(self) -> Route:
        columns = NARROW if self.model.widened_at is None else WIDE
        sink = Append(f"{RECEIPTS}_{self.model.reloads}", columns=columns)
        return Route(Topic(RECEIPTS, value=Json(columns), begin=self.model.begin), sinks=[sink])

    def kafka_offsets(self, _: object = None, known: object = None) -> TopicOffsets:
        offsets, end = super().kafka_offsets(), self.skipped + self.db.produced[FOLLOWED]
        # Once the pipeline has started, the group's consumers return and move on.
        group = GroupOffsets(GROUP, bool(self.db.plans), {(RECEIPTS, 0): end if self.db.plans else self.skipped})
        groups = {GROUP: group} if isinstance(known, KnownLogs) and known.lookups else {}
        self.compared["starts from a group"] += len(groups)
        topics = Topics((LineTopic(NAME, "id"), LineTopic(RECEIPTS, "id")))
        return TopicOffsets(
            topics, offsets.beginning | {PARTITION: 0}, offsets.stable | {PARTITION: end}, groups=groups
        )

    def _values(self, offset: int) -> dict[str, Any]:
        if self.model.widened_at is None or offset < self.model.widened_at:
            return {"n": -offset, "ratio": offset / 8, "parts": [offset, None]}
        return {"n": Decimal("3000000000.25") + offset, "ratio": offset + 0.1, "parts": [2**53 + offset]}

    def receipt(self, offset: int) -> Record:
        return Record(self._values(offset), topic=RECEIPTS)

    def compare_receipts(self) -> None:
        stored = self.query(f"select _txid, _offset, n, ratio, parts from {self.route.sinks[0].name} order by 1, 2")
        expected = [
            {"_txid": txid, "_offset": self.skipped + offset, **self._values(offset)}
            for txid, offset in sorted(self.followed())
            if offset >= self.model.first
        ]
        assert stored == expected, f"the second route has {stored} instead of {expected}"
        self.compared["reloaded route"] += bool(expected and self.model.reloads)
        self.compared["widened route"] += any(row["n"] > 0 for row in expected)

    def reload_route(self) -> None:
        """Start a new sink inside an unfinished transaction if possible, and otherwise after the head."""
        planned = [txid for txid, positions in self.db.plans.items() for p, _ in positions if p == FOLLOWED]
        unread = sum(txid <= self.db.head for txid in planned)
        with self._migration():
            model = self.model
            model.first, model.reloads = min(unread + 1, len(planned)), model.reloads + 1
            model.begin = "unread" if model.first == unread else {0: self.skipped + model.first}

    def widen_route(self) -> None:
        with self._migration():
            self.model.widened_at = self.db.produced[FOLLOWED]


ROUTE_STEPS = STEPS | {
    "reload_route": lambda op: _when(
        bool(op.db.plans) * (40 if op.oracle.unfinished() else 20) / (1 + op.model.reloads)
    ),
    "widen_route": lambda op: _when(8 * bool(op.followed() and op.model.widened_at is None)),
}
