"""The steps of a sequence. Each returns whether it was reported as complete, or raises the product's refusal."""

# SQL here contains only names that the test generates.
# ruff: noqa: S608

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace
from datetime import timedelta
from typing import Any
from unittest.mock import patch

from ratchet.errors import IllegalMove, NotRevisable
from ratchet.features.corrections import erasures
from ratchet.features.retention.compact import compact
from ratchet.operate import actions, gaps
from ratchet.operate.deletion.erase import Erased, erase
from ratchet.operate.deletion.erase_records import erase_records, summarize
from ratchet.operate.kept import deletion
from ratchet.operate.replays import plan, release, replay
from ratchet.runs.cancellation import cancel_replays
from ratchet.runs.outcome import finish
from tests.proof.kept_records import maintain_kept
from tests.proof.witness.chunks import ERASURES

from . import assertions, specs
from .deployment import Deployment
from .history import Asked
from .reference import APPEND, BY_CUSTOMER, BY_DAY, ORDERED, ORDERS, REFUNDS, TOTALS, UPSERT, Order, kind_of, midnight

AUDIT = "requested", "operator"
"""The reason and the user of every command."""
COMPLETE, INCOMPLETE, REFUSED = OUTCOMES = ("complete", "incomplete", "refused")


class Operator(Deployment):
    def __init__(self, *arguments: Any):
        super().__init__(*arguments)
        self.former_customers: list[str] = []
        """They have asked for an erasure, and send no more records."""
        self.first_open_day = 0

    def perform(self, step: str, *arguments: object) -> str:
        """Take one step, compare all rows, and return the outcome."""
        self.trace.append(f"operator.perform({', '.join(map(repr, (step, *arguments)))})")
        try:
            outcome = COMPLETE if getattr(self, step)(*arguments) else INCOMPLETE
        except (IllegalMove, NotRevisable) as error:
            outcome = REFUSED
            self.trace.append(f"#   {error.code}: {error}")
            self.run_all()
        self.observe()
        self.history.asked = Asked()
        return outcome

    # Records

    def _send(self, orders: tuple[Order, ...]) -> None:
        numbered = enumerate(orders, len(self.history.orders))
        self.history.late |= {offset for offset, order in numbered if (order.paid or 0) < self.first_open_day}
        self.history.orders += orders
        self._append([specs.record(order, csv=self.code.csv) for order in orders])

    def load(self, *orders: Order) -> bool:
        self._send(orders)
        errors = self.run_all()
        assert len(self.history.orders) - 1 in self.history.processed, f"the records were not loaded: {errors}"
        return not errors

    def load_several(self, *transactions: tuple[Order, ...]) -> bool:
        return all([self.load(*orders) for orders in transactions])

    def void(self, *orders: Order) -> bool:
        self._send(orders)
        actions.void(self._ledger, self.spec, self.prepare(), *AUDIT)
        return not self.run_all()

    def close_day(self) -> bool:
        self.first_open_day += 1
        return bool(self.close_periods(midnight(self.first_open_day) + timedelta(hours=1)))

    def expire(self) -> bool:
        """Let the oldest kept records expire, in the ledger and in Kafka."""
        spec = self.spec.model_copy(update={"keep_records": timedelta(microseconds=1)})
        before = self.kept_txids()
        with patch.object(deletion, "BATCH_TRANSACTIONS", 1):
            list(deletion.expire(self._ledger, spec, 0))
        for txid in before - self.kept_txids():
            self.log_start = max(self.log_start, max(self.history.offsets_of(txid)) + 1)
        maintain_kept(self._ledger, self.spec, self.kafka())
        return before != self.kept_txids()

    def kept_txids(self) -> set[int]:
        return {row["txid"] for row in self.select("select txid from ratchet.kept_manifests")}

    def merge_deltas(self) -> bool:
        return compact(self._ledger, self.spec) is not None

    # Spec changes

    def change(self, changes: dict[str, Any]) -> bool:
        previous = self.code
        self.migrate(replace(previous, **changes))
        for sink in self.now.copies if previous.column != self.code.column else ():
            self.warehouse.execute(f"alter table if exists {sink} rename {previous.column} to {self.code.column}")
        return True

    def add_sink(self, sink: str) -> bool:
        return self.change({"sinks": (*self.code.sinks, sink)})

    def accept_gap(self, sink: str) -> bool:
        gaps.accept(self._ledger, self.spec, sink, *AUDIT)
        self.history.partly_filled |= {sink} & self.now.wrong
        return True

    def reload_route(self, is_postponed: bool) -> bool:
        """Start a new sink at the unread refunds. A postponed reload is rolled back before any commit."""
        previous, name = self.code, f"{REFUNDS}_2"
        self.change({"sinks": tuple(name if sink == REFUNDS else sink for sink in previous.sinks)})
        self.history.withheld[name] = set(range(len(self.history.orders)))
        if is_postponed:
            self.migrate(previous)
        return True

    def remove_route(self) -> bool:
        self.change({"sinks": tuple(sink for sink in self.code.sinks if kind_of(sink) != REFUNDS)})
        actions.accept_loss(self._ledger, self.spec, self._topic, *AUDIT)
        return True

    # Revisions

    def _accept_loss(self, *txids: int) -> None:
        self.history.accepted_losses |= {(txid, replace(self.code, rate=1)) for txid in txids}
        # The accepted loss may include a deletion.
        for offsets in self.history.deleted.values():
            offsets &= self.history.erased

    def replay_one(self, txid: int, accept_loss: bool = False) -> bool:
        """Replay a transaction, or load a voided one."""
        replay.ask(
            self._ledger, self.spec, txid, txid, *AUDIT, voided=True, accept_loss=accept_loss, offsets=self._topic
        )
        self.history.asked.txids.add(txid)
        if accept_loss:
            self._accept_loss(txid)
        return not self.run_all()

    def replay_range(self, first: int, last: int) -> bool:
        result = replay.ask(self._ledger, self.spec, first, last, *AUDIT, offsets=self._topic)
        self.history.asked.txids.update(range(first, last + 1))
        is_drained = self.drain_queue()
        return not (self.run_all() or result.problems) and is_drained

    def replay_stale(self, accept_loss: bool = False) -> bool:
        with self._ledger.snapshot() as conn:
            selected = plan.plan(conn, self.spec, plan.Selection(stale=True, accept_loss=accept_loss), self._topic)
        result = plan.queue(self._ledger, self.spec, selected, *AUDIT, accept_loss=accept_loss)
        self.trace += [f"#   {each}" for each in result.problems]
        assert self.now.stale.union(*self.now.gaps.values()) >= set(selected.txids), f"{selected} is not stale"
        self.history.asked.txids.update(selected.txids)
        if accept_loss:
            self._accept_loss(*selected.txids)
        return not (self.run_all() or result.problems)

    def release_letters(self, txid: int) -> bool:
        release.ask(self._ledger, self.spec, txid, txid, "", *AUDIT)
        return not self.run_all()

    def _queue_day(self, day: int, stale: bool = False) -> replay.Asked:
        selection = plan.Selection(self.scanned(day), stale=stale)
        with self._ledger.snapshot() as conn:
            selected = plan.plan(conn, self.spec, selection, self._topic)
        self.history.asked.days.add(day)
        return plan.queue(self._ledger, self.spec, selected, *AUDIT)

    def replay_day(self, day: int, stale: bool = False) -> bool:
        result = self._queue_day(day, stale)
        self.trace += [f"#   {each}" for each in result.problems]
        is_complete = not (self.run_all() or result.problems)
        if is_complete and not stale:
            assertions.check_backfilled(self.history, self.code, day, self.now)
        return is_complete

    def backfill(self, *days: int) -> bool:
        return self.overlap_backfills((), days)

    def overlap_backfills(self, first: tuple[int, ...], second: tuple[int, ...], cancelled: int | None = None) -> bool:
        """Submit two Backfills before either of them works, and cancel the one with that index."""
        backfills = [dict(zip(days, self.submit_backfill(days), strict=True)) for days in (first, second)]
        for runner in backfills.pop(cancelled).values() if cancelled is not None else ():
            cancel_replays(self._ledger, runner.run)
            finish(self._ledger, self.spec, runner.run, runner.request())
        runs, succeeded, start = [run for each in backfills for run in each.items()], True, len(self.snapshots) - 1
        self.history.asked.days.update(dict(runs))
        for day, runner in runs:
            outcome = self.run_backfill(runner)
            self.trace.append(f"#   {' '.join(outcome.lines)}")
            self.observe()
            if outcome.succeeded:
                assertions.check_backfilled(self.history, self.code, day, self.now)
            if outcome.succeeded and len(runs) == 1:
                self.compared["changed dates"] += assertions.check_dates(outcome.lines, self.snapshots[start:])
            succeeded &= outcome.succeeded
        return not self.run_all() and succeeded

    # Erasures

    def erase_customer(self, customer: str, disturbance: str | int | None = None) -> bool:
        """Erase kept records. The first revision can be "cancelled", or "postponed" as a replay after the others.

        A number is a day whose replay has begun.
        """
        before = self.now
        if isinstance(disturbance, int):
            self._queue_day(disturbance)
            self.prepare()
        self.former_customers.append(customer)
        topics = {"_topic": f"{ORDERS},{REFUNDS}"} if self.code.routed else {}
        result, erased = self._erase_records({self.code.column: customer, **topics})
        assertions.check_selected(self.history, self.code, customer, erased)
        if is_complete := self._finish_erasure(result, disturbance):
            assertions.check_erased(self.history, customer, before, self.now)
            assertions.check_chunks(customer, self.row_chunks(), self.kept_txids(), str(result.copies))
            self.compared["erased customers"] += any(row.customer == customer for row in before.rows[APPEND])
        return is_complete

    def erase_kafka_key(self, key: str) -> bool:
        result, erased = self._erase_records({"_key": key, "_topic": ORDERS})
        assert all(self.history.orders[offset].id == key for offset in erased), f"{erased} have other keys"
        return self._finish_erasure(result, None)

    def erase_advised(self, arguments: str) -> bool:
        """Erase kept records with the conditions of a command that a message gives."""
        result, erased = self._erase_records(dict(each.split("=") for each in arguments.split()))
        assert erased, f"the advised conditions {arguments} select no record"
        return self._finish_erasure(result, None)

    def _erase_records(self, conditions: dict[str, str]) -> tuple[Erased, set[int]]:
        history = self.history
        result = erase_records(self._ledger, self.spec, conditions, *AUDIT)
        history.asked.erasures.update(result.replays)
        self.trace += [f"#   {line}" for line in summarize(result)]
        erased = {row["offset"] for row in self.select(ERASURES)} - history.erased
        assert len(erased) == sum(result.rows.values()), f"the records {erased} were erased, but not in {result}"
        history.erased |= erased
        for sink, gap in self.now.gaps.items():
            history.deleted[sink] |= assertions.deleted_records(history, sink, gap, only_received=True)
            if erased and kind_of(sink) in (UPSERT, ORDERED):
                hidden = filter(history.is_loaded, history.erased - {row.offset for row in self.now.rows[sink]})
                history.superseded[sink] |= {offset for offset in hidden if history.txids[offset] in result.replays}
        return result, erased

    def _finish_erasure(self, result: Erased, disturbance: str | int | None) -> bool:
        asked = self.history.asked
        for txid in result.replays[:1] if isinstance(disturbance, str) else ():
            replay.cancel_each(self._ledger, self.spec, [txid], *AUDIT)
            asked.erasures.remove(txid)
            if disturbance == "postponed":
                replay.ask(self._ledger, self.spec, txid, txid, *AUDIT)
                asked.txids.add(txid)
        with nullcontext() if asked.txids or asked.days else self.failing_code():
            self.run_all()
        assert not asked.erasures, f"the erasure from transactions {asked.erasures} was not committed"
        self.maintain()
        self.observe()
        return not (result.problems or self.pending())

    def pending(self) -> list[str]:
        with self._ledger.snapshot() as conn:
            return [each.message for each in erasures.pending(conn, ORDERS, self.spec)]

    def erase_from_sink(self, sink: str, value: str) -> bool:
        """Erase a key of a keyed sink, or a customer's rows from an Append and its destination."""
        history, column = self.history, self.code.column if _is_erased_by_customer(sink) else "id"
        erase(self._ledger, self.spec, sink, {column: value}, *AUDIT)
        for offset in filter(history.is_loaded, history.processed):
            order = history.orders[offset]
            is_match = value == (order.id if column == "id" else history.processed[offset].customer_of(order))
            if is_match and history.txids[offset] not in self.now.gaps[sink]:
                history.withheld[sink].add(offset)
        self.maintain()
        self.compared["erased keys"] += kind_of(sink) not in (APPEND, REFUNDS)
        return True

    def remaining_rows(self, customer: str) -> list[tuple[str, str]]:
        """Return the arguments with which `erase_from_sink` removes a customer's visible rows."""
        return sorted(
            {
                (sink, customer if _is_erased_by_customer(sink) else row.id)
                for sink, rows in self.now.rows.items()
                for row in rows
                if row.customer == customer and kind_of(sink) not in (BY_DAY, TOTALS)
            }
        )


def _is_erased_by_customer(sink: str) -> bool:
    return kind_of(sink) in (APPEND, REFUNDS, BY_CUSTOMER)
