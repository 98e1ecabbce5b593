"""Deletes one key from a keyed sink, its deltas and its totals, and queues the deletion for destinations."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import sqlalchemy as sa
from sqlalchemy import ColumnElement, Connection, FromClause, Table, Text, cast, func, select

from ratchet.errors import IllegalMove, SettingsError
from ratchet.features.corrections.eligibility import Eligibility
from ratchet.features.corrections.erasures import kept_records_name
from ratchet.features.kept import offline
from ratchet.ledger import destination_gaps, steps
from ratchet.ledger.records import record_erasures
from ratchet.ledger.requests import among
from ratchet.ledger.rows import PipelineState
from ratchet.operate.deletion.remaining_copies import RemainingCopy
from ratchet.protocol.applied import last_committed, voted_of
from ratchet.sinks import catalog, erasures
from ratchet.sinks.checksum import MODULUS
from ratchet.sinks.keyed import Keyed
from ratchet.sinks.lookup import totals_of
from ratchet.sinks.revisions import exchanged
from ratchet.sinks.revisions.subtotals import LEVEL_STEP
from ratchet.sinks.totals.sink import Query, Totals
from ratchet.sinks.totals.update import recompute, subtract
from ratchet.sinks.types import ALL, DELETED
from ratchet.sinks.upsert import Upsert
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.quoting import command_for
from ratchet.values.spans import spans
from ratchet.values.withheld import WITHHELD

NULL = "\\N"
"""A null in a key, on the command line."""


@dataclass(frozen=True)
class ErasedKey:
    sums: dict[int, erasures.Sum]
    """The number of deleted delta rows and the change of the delta's fingerprint, by txid."""
    row: dict[str, str | None]
    unreplayable: tuple[int, ...]
    copies: tuple[RemainingCopy, ...]


def check_key(pipeline: str, sink: Keyed, key: Mapping[str, str]) -> None:
    """Raise SettingsError unless the conditions are exactly the sink's key."""
    if ALL in sink.key_columns:
        raise SettingsError(f"{pipeline}: {sink.name} has no key, so nothing was erased. Only a replay changes it.")
    if set(key) != set(sink.key_names):
        wanted = " ".join(f"{name}=VALUE" for name in sink.key_names)
        raise SettingsError(f"{pipeline}: {sink.name} is erased by its whole key; nothing was erased. Give {wanted}.")


@dataclass(frozen=True)
class KeyErasure:
    """The caller holds the rows lock and the pipeline's lock, and records the result."""

    conn: Connection
    spec: Pipeline
    state: PipelineState
    sink: Keyed
    key: Mapping[str, str]

    def run(self, reason: str, who: str) -> ErasedKey:
        """Raises IllegalMove if the key has rows from kept records that an erasure can still replay."""
        conn, deltas, table = self.conn, self.sink.delta, self.sink.target
        is_deletion = deltas.c.get(DELETED.name, sa.false())
        versions = select(deltas.c._txid, func.bool_and(is_deletion)).where(*self._is_key(deltas))
        versions = versions.where(deltas.c._txid <= self.state.head).group_by(deltas.c._txid)
        only_deletes: dict[int, bool] = {txid: flag for txid, flag in conn.execute(versions)}
        txids = sorted(only_deletes)
        replayable = set(txids).difference(Eligibility(conn, self.spec, self.state).retired(txids))
        kept = replayable.intersection(offline.kept_among(conn, self.spec.name, txids) if txids else ())
        self._check_records_erased({txid for txid in kept if not only_deletes[txid]})
        txids = [txid for txid in txids if txid not in kept]
        totals = [each for each in totals_of(self.spec) if each.derived_from == self.sink.name]
        counted = self.sink.save_if_intact(conn, self._is_key, self.state.head) if totals else None
        sums = self._delete_deltas(txids)
        shown = (cast(table.c[each.name], Text).label(each.name) for each in self.sink.declared)
        deleted = conn.execute(table.delete().where(*self._is_key(table)).returning(*shown)).mappings().first()
        names = [each.name for each in self.sink.declared]
        row = {name: str(WITHHELD) if self.spec.private else deleted[name] for name in names if deleted}
        if sums or row:
            self._update_dependents(totals, counted, reason, who)
        if counted is not None:
            counted.drop(conn)
        markers = [txid for txid, _ in conn.execute(versions)]
        copies = (self._describe_markers(markers),) if markers else ()
        return ErasedKey(sums, row, tuple(sorted(replayable & sums.keys())), copies)

    @property
    def _order(self) -> str | None:
        return self.sink.order if isinstance(self.sink, Upsert) else None

    def _value(self, name: str) -> ColumnElement[Any]:
        column, text = self.sink.target.c[name], self.key[name]
        return sa.null() if text == NULL and column.nullable else cast(sa.literal(text), column.type)

    def _is_key(self, table: FromClause) -> list[ColumnElement[bool]]:
        return [table.c[name] == self._value(name) for name in self.key]

    def _check_records_erased(self, txids: set[int]) -> None:
        if not txids:
            return
        name = self.spec.name
        command = command_for("erase", name, kept_records_name(self.spec), "COLUMN=VALUE")
        remedy = f"Run `{command}` first, and repeat this command when its replays have committed"
        if txids <= set(record_erasures.unreplayed(self.conn, name)):
            remedy = f"Repeat the command when `ratchet status {name}` shows that no erasure awaits a replay"
        raise IllegalMove(
            f"{name}: this key of {self.sink.name} has rows from {spans(txids)}, whose records are kept, so nothing "
            f"was erased. {remedy}."
        )

    def _delete_deltas(self, txids: list[int]) -> dict[int, erasures.Sum]:
        conn, sink, deltas = self.conn, self.sink, self.sink.delta
        # Merged deltas have no fingerprints.
        merged = self.state.compacted_in([sink.table])
        commits = [each for txid in txids if txid > merged and (each := voted_of(conn, self.spec.name, sink, txid))]
        share = partial(sink.current_fingerprint, conn, which=self._is_key)
        before = {each.txid: share(each) for each in commits}
        of_key = deltas.delete().where(*self._is_key(deltas))
        is_erased = ~deltas.c._deleted if self._order else sa.true()
        counts = Counter(conn.scalars(of_key.where(among(deltas.c._txid, txids), is_erased).returning(deltas.c._txid)))
        counts.update(self._blank_markers(txids))
        # These are the cached subtotals.
        conn.execute(of_key.where(deltas.c._txid >= LEVEL_STEP))
        changes = {each.txid: before[each.txid] - share(each) for each in commits}
        return {txid: (rows, changes.get(txid, 0) % MODULUS) for txid, rows in counts.items()}

    def _blank_markers(self, txids: list[int]) -> list[int]:
        """Clear the other values of the key's deletions, also in removed columns, and return the txid of each."""
        sink = self.sink
        if not (isinstance(sink, Upsert) and sink.order):
            return []
        names = (name for name in catalog.columns(self.conn, sink.home) if not name.startswith("_"))
        has_values = sa.or_(
            sa.false(), *(sa.column(name).is_not(None) for name in names if name not in sink.deletes_by)
        )
        return list(sink.blank(self.conn, *self._is_key(sink.delta), among(sink.delta.c._txid, txids), has_values))

    def _update_dependents(self, totals: Sequence[Totals], counted: Table | None, reason: str, who: str) -> None:
        conn, name, last = self.conn, self.spec.name, last_committed(self.conn, self.state)
        key = select(*(self._value(column).label(column) for column in self.sink.key_names))
        awaited = exchanged.sinks_with_destinations(conn, name)
        erasures.forget_key(conn, name, self.sink.table, key)
        step = None
        if delivered := [sink.name for sink in (self.sink, *totals) if sink.name in awaited]:
            step = steps.record_erasure(conn, name, last, delivered)
            destination_gaps.extend_backlogs(conn, step, delivered)
            record_erasures.record_delivery(conn, name, step.step, who, reason)

        def log(sink: Keyed, keys: Query) -> None:
            if step and sink.name in delivered:
                exchanged.note(conn, name, sink.table, (step.txid, step.revision), keys)

        log(self.sink, key)
        for each in totals:
            if counted is None or each.lacks_its_row(conn):
                log(each, select(*each.corrections().c[*each.key_names]))
                recompute(conn, each, last, log=False)
            else:
                subtract(conn, each, counted, last, partial(log, each))

    def _describe_markers(self, txids: list[int]) -> RemainingCopy:
        command = command_for("erase", self.spec.name, kept_records_name(self.spec), "_key=KEY")
        removal = f"Remove it and its kept record with `{command}`."
        if self._order:
            removal = "It has the key and its order value, and stays so that a late record cannot restore the row."
        return RemainingCopy("database", f"the deletion marker of {spans(txids)} in {self.sink.name}", removal)
