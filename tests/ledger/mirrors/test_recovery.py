"""Random decisions about rejected changes leave the loaded changes in a mirror, and `verify` knows when it is stale."""

import random
import re
from dataclasses import dataclass, replace

import pytest

from ratchet import Accumulate, Debezium, Pipeline, Route, Topic, Upsert
from ratchet.errors import UnappliedChange
from ratchet.operate import actions
from ratchet.operate.replays import replay
from ratchet.operate.verification.sources import verify_sources
from ratchet.testing import Record, Sandbox

from .test_source_table import KEY, TRUNCATE

DIGITS = 2, 4, 6, 8
"""The widths that the spec's amount can have. No spec reads a larger one."""


def spec_of(digits):
    columns = f"amount decimal({digits},0)"
    sinks = [Upsert("orders", key="id bigint", columns=columns), Accumulate("total", of="orders", sum=columns)]
    return Pipeline(name="orders", source=Topic("orders", key=KEY, value=Debezium(columns)), sinks=sinks)


@dataclass
class Change:
    op: str
    key: int | None = None
    amount: int = 0
    is_loaded: bool = False

    @property
    def record(self):
        row = {"before": {"id": self.key}} if self.op == "d" else {"after": {"amount": self.amount}}
        return TRUNCATE if self.op == "t" else Record({"op": self.op, **row}, {"id": self.key})


def table_after(changes):
    rows = {}
    for change in changes:
        rows = {key: amount for key, amount in rows.items() if change.op != "t" and key != change.key}
        rows |= {change.key: change.amount} if change.op in "cur" else {}
    return rows


class Operator:
    """Changes a source table, takes decisions about its mirror, and notes which changes each of them loads."""

    def __init__(self, box, generator):
        self.box, self.random, self.digits = box, generator, DIGITS[0]
        self.transactions, self.voided, self.has_given_up = [], set(), False

    @property
    def changes(self):
        return [change for changes in self.transactions for change in changes]

    def fits(self, change):
        return change.amount < 10**self.digits

    def load(self, txid):
        for change in self.transactions[txid - 1]:
            change.is_loaded = self.fits(change)

    def write(self):
        changes = []
        for _ in range(self.random.choice([1, 2, 5])):
            key, dice = self.random.randint(1, 4), self.random.random()
            amount = self.random.randint(1, 99) + self.random.choice([0] * 5 + [10**self.digits, 10**9])
            exists = key in table_after([*self.changes, *changes])
            op = "t" if dice < 0.07 else "c" if not exists else "d" if dice < 0.3 else "u"
            changes.append(Change(op, key, amount if op in "cu" else 0))
        self.commit(changes)

    def snapshot(self):
        if rows := table_after(self.changes):
            self.commit([Change("r", key, amount) for key, amount in rows.items()])

    def commit(self, changes):
        self.transactions.append(changes)
        txid, records = len(self.transactions), [change.record for change in changes]
        # Any row could have been there before.
        before = [Change("c", key, -1) for key in range(1, 5)]
        if table_after([*before, *filter(self.fits, changes)]) == table_after([*before, *changes]):
            self.box.commit(records)
            return self.load(txid)
        with pytest.raises(UnappliedChange, match="was rejected.*`ratchet migrate orders`.*accept-loss"):
            self.box.commit(records)
        can_widen = self.digits < DIGITS[-1] and max(change.amount for change in changes) < 10 ** (self.digits + 2)
        decision = self.random.choice(["accept", "accept", "void", *["widen"] * can_widen])
        self.has_given_up |= decision != "widen"
        if decision == "void":
            actions.void(self.box._ledger, self.box.spec, txid, "a test", "me")
            return self.voided.add(txid)
        if decision == "widen":
            self.widen()
            self.box.commit()
        else:
            self.box.accept_loss()
        return self.load(txid)

    def widen(self):
        self.digits = min(self.digits + 2, DIGITS[-1])
        self.box.deploy(spec_of(self.digits))

    def replay(self):
        txid = self.random.choice(sorted(self.voided) or range(1, len(self.transactions) + 1))
        replay.ask(self.box._ledger, self.box.spec, txid, txid, "a test", "me", voided=txid in self.voided)
        self.box.commit()
        self.voided.discard(txid)
        self.load(txid)

    def release(self):
        if rejected := self.rejected:
            self.box.release(txid := self.random.choice(rejected))
            self.load(txid)

    @property
    def rejected(self):
        """The txid of each dead letter."""
        loaded = (each for each in enumerate(self.transactions, 1) if each[0] not in self.voided)
        return [txid for txid, changes in loaded for change in changes if not change.is_loaded]

    def faults(self):
        (check,) = verify_sources(self.box._ledger, self.box.spec, self.box._topic)
        return check.faults

    def check(self):
        rows = {row["id"]: row["amount"] for row in self.box.query("table orders")}
        assert rows == table_after(change for change in self.changes if change.is_loaded)
        assert (self.box.query("table total")[0]["amount_sum"] or 0) == sum(rows.values())
        assert sorted(row["txid"] for row in self.box.query("table ratchet.dead_letters")) == self.rejected
        if rows != table_after(self.changes):
            assert self.faults()
        elif not (self.has_given_up and (self.voided or self.rejected)):
            assert not self.faults()


@pytest.mark.all
@pytest.mark.parametrize("seed", range(4))
def test_mirror_has_the_loaded_changes(postgres, seed):
    generator = random.Random(seed)
    with Sandbox(spec_of(DIGITS[0]), postgres.ledger_url) as box:
        operator = Operator(box, generator)
        operator.commit([Change("c", 1, 1)])
        for step in generator.choices(["write", "replay", "release", "snapshot", "widen"], [10, 3, 3, 2, 1], k=20):
            getattr(operator, step)()
            operator.check()
        operator.commit([Change("t"), Change("c", 1, 1)])
        operator.check()
        assert not operator.faults() and box.verify() == []


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("remedy", ["replay", "snapshot"])
def test_voided_changes_fail_verify_until_they_are_made_up_for(postgres, remedy):
    with Sandbox(spec_of(2), postgres.ledger_url) as box:
        operator = Operator(box, random.Random(0))
        box.commit([Change("c", 1, 1).record, Change("c", 2, 2).record])
        with pytest.raises(UnappliedChange):
            box.commit([Change("u", 1, 100).record])
        actions.void(box._ledger, box.spec, 2, "a test", "me")
        operator.widen()
        box.commit([Change("r", 2, 2).record])
        (fault,) = operator.faults()
        if remedy == "replay":
            bounds = re.search(r"`ratchet replay orders --from (\d+) --to (\d+) --voided --reason …`", fault).groups()
            replay.ask(box._ledger, box.spec, *map(int, bounds), "a test", "me", voided=True)
        box.commit([Change("r", 1, 100).record] if remedy == "snapshot" else [])
        assert not operator.faults() and box.query("select amount_sum from total") == [{"amount_sum": 102}]


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["voided", "accepted as lost"])
def test_only_the_table_of_the_skipped_records_fails_verify(postgres, cause):
    def route(name):
        source = Topic(name, key=KEY, value=Debezium("amount smallint"))
        return Route(source, sinks=[Upsert(name, key="id bigint", columns="amount smallint")])

    with Sandbox(Pipeline(name="shop", routes=[route("orders"), route("refunds")]), postgres.ledger_url) as box:
        box.commit([replace(Change("c", 1, 1).record, topic=name) for name in ("orders", "refunds")])
        with pytest.raises(UnappliedChange):
            box.commit([replace(Change("u", 1, 10**9).record, topic="refunds")])
        if cause == "voided":
            actions.void(box._ledger, box.spec, 2, "a test", "me")
        else:
            # With other code, the loss to accept is not that of the rejected change.
            box.deploy(box.spec.model_copy(update={"routes": [route("orders"), route("refunds"), route("other")]}))
            expired = replace(box._topic(), beginning=box._topic().stable)
            actions.accept_loss(box._ledger, box.spec, lambda *_: expired, "a test", "me")
        (check,) = verify_sources(box._ledger, box.spec, box._topic)
    (fault,) = check.faults
    assert "sink refunds" in fault and f"change events were {cause}" in fault
